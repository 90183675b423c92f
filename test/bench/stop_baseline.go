package main

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// maxSelfPatchClients limits the size of the baseline. With 1,000 clients, the API server needs 3 to 12 GB.
	maxSelfPatchClients = 300
	selfPatchUserAgent  = "baseline"
	selfPatchTimeout    = 10 * time.Second
)

// selfPatchOptions configures the baseline of the stop and configure benchmarks. As in the NRI plugins, each client
// sends one merge patch for its own key in a shared policy, and the API server retries the conflicts internally.
type selfPatchOptions struct {
	clients int
	spread  time.Duration // between the first and the last patch
	remove  bool          // remove the keys instead of updating them
}

func (o selfPatchOptions) String() string {
	return fmt.Sprintf("%d agents that each patch their own key once, with a timeout of %s", o.clients, selfPatchTimeout)
}

// runSelfPatching measures the baseline, in which each client patches its own key in one shared policy. It starts a
// control plane of its own, because the patches overload the API server.
func (r *runner) runSelfPatching(ctx context.Context, opts selfPatchOptions) (result burstResult, err error) {
	c, audit, err := r.startAuditedCluster(ctx)
	if err != nil {
		return result, err
	}
	defer c.close(&err)
	ctx, cancel := context.WithCancel(ctx) // stops the watch
	defer cancel()

	keys := nodeNames(opts.clients)
	if err := c.createPolicy(ctx, baselinePolicy, keys); err != nil {
		return result, err
	}
	history, err := c.watchHistory(ctx, apiserver.TopologyAwarePolicies, namespace, baselinePolicy)
	if err != nil {
		return result, err
	}
	clients := make([]dynamic.ResourceInterface, len(keys))
	for i := range clients {
		clients[i], err = c.connectPolicyClient(ctx)
		if err != nil {
			return result, err
		}
	}

	// The burst needs no timeout, because sendPatches waits for all requests, and none is retried.
	return c.measureBurst(ctx, audit, burst{
		client:    selfPatchUserAgent,
		histories: []*objectHistory{history},
		trigger:   func() (time.Time, error) { return opts.sendPatches(ctx, clients, keys) },
		countPending: func(revisions []revision) int {
			// Each key is patched only once, so every removal or change completes another key.
			pending := len(keys)
			for _, rev := range revisions {
				pending -= rev.removed + rev.changed
			}
			return pending
		},
	})
}

// sendPatches patches keys[i] with clients[i]. It spaces the requests evenly over o.spread, and waits until all
// requests complete or time out. It returns the time at which the last request was due to be sent.
func (o selfPatchOptions) sendPatches(ctx context.Context, clients []dynamic.ResourceInterface, keys []string) (time.Time, error) {
	value := `{"generation": 4}` // differs from newPolicyEntry, so that the patch changes the entry
	if o.remove {
		value = "null"
	}
	gaps := max(len(keys)-1, 1)

	var wg sync.WaitGroup
	defer wg.Wait()
	for i, key := range keys {
		wg.Go(func() {
			delay := o.spread * time.Duration(i) / time.Duration(gaps)
			if err := sleep(ctx, delay); err != nil {
				return
			}
			ctx, cancel := context.WithTimeout(ctx, selfPatchTimeout)
			defer cancel()
			patch := fmt.Appendf(nil, `{"status":{"nodes":{%q:%s}}}`, key, value)
			// A patch that fails shows up as a pending key.
			_, _ = clients[i].Patch(ctx, baselinePolicy, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
		})
	}

	// The result is taken before the deferred Wait, so it excludes the time that the responses take.
	err := sleep(ctx, o.spread)
	return time.Now(), err
}

// connectPolicyClient returns a client with its own established connection, like that of a running agent.
func (c *cluster) connectPolicyClient(ctx context.Context) (dynamic.ResourceInterface, error) {
	config := c.server.Config()
	config.UserAgent = selfPatchUserAgent + "/1" // countRequests expects the form product/version
	config.Dial = (&net.Dialer{}).DialContext    // client-go does not share transports that have a custom dialer
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("create a client: %w", err)
	}

	// Open the connection with a cheap request that matches no objects.
	policies := client.Resource(apiserver.TopologyAwarePolicies).Namespace(namespace)
	if _, err := policies.List(ctx, metav1.ListOptions{Limit: 1, LabelSelector: "none=none"}); err != nil {
		return nil, fmt.Errorf("open a connection: %w", err)
	}
	return policies, nil
}
