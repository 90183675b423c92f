package stuck

// Action identifies the kind of a Step.
type Action string

// Valid actions.
const (
	Untaint          Action = "Untaint"          // remove the out-of-service taint
	RepairMachine    Action = "RepairMachine"    // the machine is on, but does not work
	CheckRenamedHost Action = "CheckRenamedHost" // the machine seems to run as another Node
	CheckNetwork     Action = "CheckNetwork"     // many Nodes became Unknown together
	Taint            Action = "Taint"            // add the out-of-service taint
	DeletePod        Action = "DeletePod"        // without force
	NarrowToleration Action = "NarrowToleration" // keep a pod's replacements off the Node
	RemoveNodeName   Action = "RemoveNodeName"   // from the template of a pod's controller
	ChangeSelector   Action = "ChangeSelector"   // a pod selects the hostname of a node that is gone
	RemoveFinalizer  Action = "RemoveFinalizer"  // of a pod, claim, volume, Node or custom resource
	CheckDriver      Action = "CheckDriver"      // a CSI driver does not detach a volume
	Wait             Action = "Wait"             // Kubernetes or a controller is removing something
	DeleteAttachment Action = "DeleteAttachment" // delete VolumeAttachments that Kubernetes would detach late or never
	RetainVolume     Action = "RetainVolume"     // keep the driver from erasing a local volume
	DeleteClaim      Action = "DeleteClaim"      // give up the data of a local volume
	RestoreMachine   Action = "RestoreMachine"   // the machine has a local volume with the keep annotation
	CheckFinalizer   Action = "CheckFinalizer"   // it must not be removed yet
	DeleteMachine    Action = "DeleteMachine"    // delete the Node's Machine, of Cluster API or OpenShift
	DeleteNode       Action = "DeleteNode"       // nothing is left on the Node
	ReselectNode     Action = "ReselectNode"     // let the scheduler select another node for a claim
	RestoreLabels    Action = "RestoreLabels"    // make the Node match the affinity of its volumes again
	DeleteVolume     Action = "DeleteVolume"     // delete a local volume that has no claim
	ReadEverything   Action = "ReadEverything"   // the step depends on objects that were not read
)

// Step is the one thing that an operator should do next, as package advice decides it. Its JSON format is stable, but its
// sentences are not.
type Step struct {
	Action Action `json:"action"`
	// Instruction says what to do or check. If there is a command, it is the precondition for running it.
	Instruction string `json:"instruction"`
	// Args holds the arguments of a kubectl command that writes, or nothing.
	Args []string `json:"-"`
	// Command is Args as a shell command for a particular cluster. Package advice sets it.
	Command string `json:"command,omitempty"`
	// Expect says what happens afterward.
	Expect string `json:"expect,omitempty"`
	// CanLoseData is true if the step can destroy or corrupt data, at least if its precondition is false.
	CanLoseData bool `json:"canLoseData"`
	// HelpURL is set if the operator needs more than the step says.
	HelpURL string `json:"helpURL,omitempty"`
}
