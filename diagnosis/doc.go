// Package diagnosis finds out which nodes cause trouble, and what an operator should do about them. It is behind the commands
// of the CLI. Its packages only read, and only the plugin imports them.
//
//   - storage reports the volumes, claims and VolumeAttachments that depend on deleted nodes.
//   - stuck reports unhealthy Nodes, stuck pods and what they block.
//   - scan groups all evidence by node, and searches the other resources for node names.
//   - selection decides which targets a command covers.
//   - advice decides and words the next step and the warnings.
package diagnosis
