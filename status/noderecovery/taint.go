package noderecovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// nodeWriteTimeout limits a single write.
const nodeWriteTimeout = 5 * time.Second

// maxUntaintAttempts limits the attempts of UntaintAll per Node.
const maxUntaintAttempts = 3

// taintNode appends unstale's out-of-service taint, with now as its timeAdded. It fails if the Node has changed since n was
// read.
func taintNode(ctx context.Context, c *kube.Client, n *NodeView, now time.Time) error {
	timeAdded := metav1.NewTime(now.Truncate(time.Second))
	taint, err := json.Marshal(corev1.Taint{
		Key:       corev1.TaintNodeOutOfService,
		Value:     taintValue,
		Effect:    corev1.TaintEffectNoExecute,
		TimeAdded: &timeAdded,
	})
	if err != nil {
		return err
	}

	ops := []document.Operation{testResourceVersion(n)}
	if len(n.Taints) == 0 { // a JSON Patch cannot append to a missing array
		ops = append(ops, document.Add("/spec/taints", json.RawMessage("["+string(taint)+"]")))
	} else {
		ops = append(ops, document.Add("/spec/taints/-", taint))
	}
	return patchNode(ctx, c, n.Name, ops)
}

// untaintNode removes unstale's taint, which n must have. It fails if the Node has changed since n was read, so the index in
// the patch cannot refer to another taint.
func untaintNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	path := fmt.Sprintf("/spec/taints/%d", n.ownTaintIndex())
	ops := []document.Operation{testResourceVersion(n), document.Remove(path)}
	return patchNode(ctx, c, n.Name, ops)
}

// testResourceVersion returns a patch operation that fails if the Node has changed since it was read.
func testResourceVersion(n *NodeView) document.Operation {
	return document.Test("/metadata/resourceVersion", document.Quote(n.ResourceVersion))
}

// patchNode sends a JSON Patch for the named Node, within nodeWriteTimeout.
func patchNode(ctx context.Context, c *kube.Client, name string, ops []document.Operation) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(nodeWriteTimeout))
	defer cancel()
	return c.Patch(ctx, nodeRef(name), "", types.JSONPatchType, document.Encode(ops))
}

// UntaintAll removes unstale's taint from all Nodes, whatever their conditions are. It returns the names of the Nodes
// that it untainted. It continues after a failure, and returns the joined errors.
func UntaintAll(ctx context.Context, client *kube.Client) (untainted []string, err error) {
	nodes, err := listNodes(ctx, client)
	if err != nil {
		return nil, err
	}
	var failures []error
	for i := range nodes {
		hadTaint, err := untaintWithRetry(ctx, client, nodes[i])
		switch {
		case err != nil:
			failures = append(failures, fmt.Errorf("untaint Node %s: %w", nodes[i].Name, err))
		case hadTaint:
			untainted = append(untainted, nodes[i].Name)
		}
	}
	return untainted, errors.Join(failures...)
}

// untaintWithRetry removes unstale's taint from a Node, and reports whether the Node had the taint. After each attempt,
// it rereads the Node to check that the taint is gone. If that read returns NotFound, the Node counts as untainted.
// untaintWithRetry gives up after a permanent error, or after maxUntaintAttempts.
func untaintWithRetry(ctx context.Context, c *kube.Client, n NodeView) (hadTaint bool, err error) {
	for attempt := 1; n.hasOwnTaint(); attempt++ {
		hadTaint = true
		if attempt > maxUntaintAttempts {
			return hadTaint, errors.New("the taint keeps returning; check that no agent or webhook adds it")
		}
		err := untaintNode(ctx, c, &n)
		// The API server reports a failed resourceVersion test in a JSON Patch as Invalid.
		retriable := apierrors.IsInvalid(err) || apierrors.IsConflict(err) || isTransient(err)
		if err != nil && (!retriable || attempt == maxUntaintAttempts) {
			return hadTaint, err
		}

		n, err = getNode(ctx, c, n.Name)
		switch {
		case kube.IsNotFound(err):
			return hadTaint, nil
		case err != nil:
			return hadTaint, err
		}
	}
	return hadTaint, nil
}
