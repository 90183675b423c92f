package advice

import (
	"fmt"
	"strings"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/stuck"
)

const etcdFinalizer = "wrangler.cattle.io/managed-etcd-controller"

// removeFinalizer returns the step for finalizers[i] of a terminating object. name is for display, such as "Pod shop/db-0",
// and ref has the arguments that select the object in kubectl. condition continues the precondition, and may be empty.
func removeFinalizer(name string, ref, finalizers []string, i int, condition string) *stuck.Step {
	// The test fails if the finalizers have changed since.
	patch := fmt.Sprintf(`[{"op":"test","path":"/metadata/finalizers/%d","value":%s},{"op":"remove","path":"/metadata/finalizers/%[1]d"}]`,
		i, document.Quote(finalizers[i]))
	return &stuck.Step{
		Action: stuck.RemoveFinalizer,
		Instruction: "Check the controller of the finalizer " + finalizers[i] + ", which holds " + name +
			". Removing the finalizer skips its cleanup, which can leak resources or lose data. Only if the controller is gone for good" + condition + ":",
		Args:        append(append([]string{"patch"}, ref...), "--type=json", "--patch", patch),
		CanLoseData: true,
	}
}

func controllerOf(finalizer string) string {
	switch finalizer {
	case stuck.KarpenterFinalizer:
		return "Karpenter, which terminates the instance"
	case etcdFinalizer:
		return "the k3s or RKE2 server, which removes the etcd member"
	}
	domain, _, _ := strings.Cut(finalizer, "/")
	return "a controller of " + domain
}
