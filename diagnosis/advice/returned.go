package advice

import (
	"fmt"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/stuck"
)

// ForReturnedNode returns the advice to test the pod network of a Node that is younger than pods on it. It is no next step,
// because the Node may work, and nothing in the API changes once it has passed the test.
func ForReturnedNode(n *stuck.Node) []Advice {
	// A Node that is down cannot be tested, and the step of a replaced one has the same link.
	if len(n.OlderPods) == 0 || n.State.IsDown() || n.State == stuck.Replaced {
		return nil
	}
	pods := n.OlderPods[0]
	if len(n.OlderPods) > 1 {
		pods = fmt.Sprintf("%d of its pods, such as %s", len(n.OlderPods), pods)
	}
	return []Advice{{Text: "This Node is younger than " + pods + ", so an earlier Node of this name was deleted. " +
		verdict.CheckPodNetwork + " " + verdict.ReturnedNodeURL}}
}
