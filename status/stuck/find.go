package stuck

import (
	"context"
	"time"

	"github.com/unstale/unstale/status/kube"
)

// Find lists pods and storage objects, and then the Nodes, so that a node that joins in the meantime cannot appear
// deleted. It includes the whole storage check, and needs no other list of Nodes, so it can run concurrently with the
// rest of a scan. Errors are recorded in Result.Lists.
//
// namespace and labelSelector may be empty. They select the pods and storage objects. A dead Node is reported if it has
// any of those, or if it is selected itself.
func Find(ctx context.Context, client *kube.Client, namespace, labelSelector string, now time.Time) *Result {
	return &Result{}
}
