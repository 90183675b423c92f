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

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// nodeWriteTimeout limits a single write.
const nodeWriteTimeout = 5 * time.Second

// maxUntaintAttempts limits the attempts of UntaintAll per Node.
const maxUntaintAttempts = 3

// taintNode appends unstale's taint, with a resourceVersion precondition.
func taintNode(ctx context.Context, c *kube.Client, n *NodeView, now time.Time) error {
	at := metav1.NewTime(now.Truncate(time.Second))
	taint, err := json.Marshal(corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: taintValue, Effect: corev1.TaintEffectNoExecute,
		TimeAdded: &at})
	if err != nil {
		return err
	}
	ops := []document.Operation{testResourceVersion(n)}
	if len(n.Taints) == 0 {
		ops = append(ops, document.Add("/spec/taints", json.RawMessage("["+string(taint)+"]")))
	} else {
		ops = append(ops, document.Add("/spec/taints/-", taint))
	}
	return patchNode(ctx, c, n.Name, ops)
}

// untaintNode removes unstale's taint, with a resourceVersion precondition.
func untaintNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	return patchNode(ctx, c, n.Name,
		[]document.Operation{testResourceVersion(n), document.Remove(fmt.Sprintf("/spec/taints/%d", n.ownTaintIndex()))})
}

// testResourceVersion returns a patch operation that fails if the Node has changed since it was read.
func testResourceVersion(n *NodeView) document.Operation {
	return document.Test("/metadata/resourceVersion", document.Quote(n.ResourceVersion))
}

func patchNode(ctx context.Context, c *kube.Client, name string, ops []document.Operation) error {
	ctx, cancel := context.WithTimeout(ctx, nodeWriteTimeout)
	defer cancel()
	return c.Patch(ctx, nodeRef(name), "", types.JSONPatchType, document.Encode(ops))
}

// UntaintAll removes unstale's taint from all Nodes regardless of their conditions, and returns their names. It
// continues after a failure and joins the errors.
func UntaintAll(ctx context.Context, client *kube.Client) (untainted []string, err error) {
	nodes, err := listNodes(ctx, client, nil)
	if err != nil {
		return nil, err
	}
	var failures []error
	for i := range nodes {
		switch hadTaint, err := untaintWithRetry(ctx, client, &nodes[i]); {
		case err != nil:
			failures = append(failures, fmt.Errorf("untaint Node %s: %w", nodes[i].Name, err))
		case hadTaint:
			untainted = append(untainted, nodes[i].Name)
		}
	}
	return untainted, errors.Join(failures...)
}

// untaintWithRetry removes unstale's taint, reading the Node again after each attempt.
func untaintWithRetry(ctx context.Context, c *kube.Client, n *NodeView) (hadTaint bool, err error) {
	for attempt := 1; n.ownTaintIndex() >= 0; attempt++ {
		hadTaint = true
		err := untaintNode(ctx, c, n)
		retriable := apierrors.IsInvalid(err) || apierrors.IsConflict(err) || isTransient(err)
		if err != nil && (!retriable || attempt == maxUntaintAttempts) {
			return hadTaint, err
		}
		*n, err = getNode(ctx, c, n.Name, nil)
		switch {
		case kube.IsNotFound(err):
			return hadTaint, nil
		case err != nil:
			return hadTaint, err
		}
	}
	return hadTaint, nil
}
