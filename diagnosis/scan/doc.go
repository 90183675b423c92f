// Package scan reports which nodes cause trouble: dead Nodes, and what deleted ones have left behind.
//
// It keeps facts and guesses apart. A name is a deleted node only with evidence: a trusted target, a built-in object
// that is bound to it, or a SweepReport. What discovery finds in other custom resources is only possibly stale, because
// it may be intentional history, or may never have been a node name. The package never writes, and never reads Secrets.
//
// Discovery has three stages:
//
//   - extract.go returns the possible node names of one object. object.go lists the ways in which an object names its node.
//   - tally.go records each name without a Node, together with the reasons why it may be correct.
//   - query.go has what each command asks of a tally, and the rules that reject a location.
//
// In a custom resource, discovery searches the maps and lists in the status, the finalizers, the keys of annotations and labels, the name, and
// the fields and labels that usually hold a node's name. To avoid false alarms:
//
//   - It skips objects that are finished, or that also belong to an existing Node.
//   - It ignores the name of an object that has finalizers, or an owner other than a Node, DaemonSet or Namespace, because such an object often
//     stands for a machine.
//   - Most keys of annotations and labels are settings. A name in one must resemble those of the Nodes, the same object must have such a key for
//     an existing Node, and the resource must have them for at least two.
//
// For init, survey.go also notes the fields that discovery leaves out, and ownership.go which owners a target can ignore.
package scan
