package main

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
)

var topologyAwarePolicies = schema.GroupVersionResource{Group: "config.nri", Version: "v1alpha1", Resource: "topologyawarepolicies"}

// cleaner removes the keys of deleted Nodes from one policy.
type cleaner struct {
	options
	client       kubernetes.Interface
	policies     dynamic.Interface
	log          *slog.Logger
	missingSince map[string]time.Time // when the Node of a key was first not found
}

// run reconciles immediately, every 5 minutes, and whenever a grace period ends, until ctx is done.
func (c *cleaner) run(ctx context.Context) {
	for {
		delay := 5 * time.Minute
		requeueAfter, err := c.reconcile(ctx, time.Now())
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			c.log.Error("reconcile failed", "error", err)
			delay = time.Second // retry soon
		case requeueAfter > 0:
			delay = min(delay, requeueAfter)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
	}
}

// reconcile gets the Node of every key, and removes the keys whose Node has been missing for the grace period. It
// returns the time until the next grace period ends, or 0 if none is running.
func (c *cleaner) reconcile(ctx context.Context, now time.Time) (requeueAfter time.Duration, err error) {
	policies := c.policies.Resource(topologyAwarePolicies).Namespace(c.namespace)
	policy, err := policies.Get(ctx, c.policy, metav1.GetOptions{})
	if err != nil {
		return 0, fmt.Errorf("get policy %s: %w", c.policy, err)
	}
	entries, _, err := unstructured.NestedMap(policy.Object, "status", "nodes")
	if err != nil {
		return 0, fmt.Errorf("read policy %s: %w", c.policy, err)
	}

	for key := range entries {
		_, err := c.client.CoreV1().Nodes().Get(ctx, key, metav1.GetOptions{})
		if err == nil {
			delete(c.missingSince, key) // the Node exists, which cancels any grace period
			continue
		}
		if !apierrors.IsNotFound(err) {
			return 0, fmt.Errorf("get Node %s: %w", key, err)
		}

		if _, ok := c.missingSince[key]; !ok {
			c.missingSince[key] = now
		}
		remaining := c.gracePeriod - now.Sub(c.missingSince[key])
		if remaining > 0 {
			if requeueAfter == 0 || remaining < requeueAfter {
				requeueAfter = remaining
			}
			continue
		}

		patch := fmt.Appendf(nil, `{"status":{"nodes":{%q:null}}}`, key)
		if _, err := policies.Patch(ctx, c.policy, types.MergePatchType, patch, metav1.PatchOptions{}, "status"); err != nil {
			return 0, fmt.Errorf("remove %s from policy %s: %w", key, c.policy, err)
		}
		c.log.Info("key removed", "policy", c.policy, "key", key)
		delete(c.missingSince, key)
	}
	return requeueAfter, nil
}
