package noderecovery

import (
	"cmp"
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

const maxUntaintAttempts = 3 // per Node, in UntaintAll

func taintNode(ctx context.Context, c *kube.Client, n *NodeView, now time.Time) error {
	timeAdded := metav1.NewTime(now.Truncate(time.Second))
	taint, err := json.Marshal(corev1.Taint{
		Key:       corev1.TaintNodeOutOfService,
		Value:     kube.RecoveryTaintValue,
		Effect:    corev1.TaintEffectNoExecute,
		TimeAdded: &timeAdded,
	})
	if err != nil {
		return err
	}

	if len(n.Taints) == 0 { // a JSON Patch cannot append to a missing array
		return patchNode(ctx, c, n, document.Add("/spec/taints", json.RawMessage("["+string(taint)+"]")))
	}
	return patchNode(ctx, c, n, document.Add("/spec/taints/-", taint))
}

// untaintNode removes unstale's taint, which n must have.
func untaintNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	return patchNode(ctx, c, n, document.Remove(fmt.Sprintf("/spec/taints/%d", n.ownTaintIndex())))
}

// patchNode fails if the Node has changed since n was read, so an index in op cannot refer to another taint.
func patchNode(ctx context.Context, c *kube.Client, n *NodeView, op document.Operation) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(writeTimeout))
	defer cancel()
	ops := []document.Operation{document.TestResourceVersion(n.ResourceVersion), op}
	return c.Patch(ctx, nodeRef(n.Name), "", types.JSONPatchType, document.Encode(ops))
}

// ListTainted returns the names of the Nodes that have unstale's taint.
func ListTainted(ctx context.Context, client *kube.Client) (names []string, err error) {
	nodes, err := listNodes(ctx, client)
	if err != nil {
		return nil, err
	}
	for _, node := range nodes {
		if node.hasOwnTaint() {
			names = append(names, node.Name)
		}
	}
	return names, nil
}

// UntaintAll removes unstale's taint from all Nodes, whatever their conditions are. It returns the names of the Nodes
// that it untainted. It continues after a failure, and returns the joined errors.
func UntaintAll(ctx context.Context, client *kube.Client) (untainted []string, err error) {
	nodes, err := listNodes(ctx, client)
	if err != nil {
		return nil, err
	}
	var failures []error
	for _, node := range nodes {
		if !node.hasOwnTaint() {
			continue
		}
		if err := untaintWithRetry(ctx, client, node); err != nil {
			failures = append(failures, fmt.Errorf("untaint Node %s: %w", node.Name, err))
		} else {
			untainted = append(untainted, node.Name)
		}
	}
	return untainted, errors.Join(failures...)
}

// untaintWithRetry succeeds once a read shows that the taint or the Node is gone.
func untaintWithRetry(ctx context.Context, c *kube.Client, n NodeView) error {
	var writeErr error
	for attempt := 1; n.hasOwnTaint(); attempt++ {
		if attempt > maxUntaintAttempts {
			return cmp.Or(writeErr, errors.New("the taint keeps returning; check that no agent or webhook adds it"))
		}
		writeErr = untaintNode(ctx, c, &n)
		// The API server reports a failed resourceVersion test in a JSON Patch as Invalid.
		retriable := apierrors.IsInvalid(writeErr) || apierrors.IsConflict(writeErr) || kube.IsTransient(writeErr)
		if writeErr != nil && !retriable {
			return writeErr
		}

		var err error
		n, err = getNode(ctx, c, n.Name)
		if kube.IsNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}
