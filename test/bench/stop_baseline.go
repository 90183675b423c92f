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

// What stands beside the agents: each patches its own key in one shared resource for itself, as those of nri-plugins
// do.
const (
	naiveAgents  = 300 // at 1,000 the API server takes 3 to 12 GB
	naiveAgent   = "naive"
	naivePolicy  = "naive"
	naiveTimeout = 10 * time.Second
)

var naive1000 = benchmark{
	name: "naive-1000",
	about: "1,000 agents that each clear their own key within 1 s, by one patch of 10 s; the API server takes 3 to " +
		"12 GB",
	slow: true,
	run: func(ctx context.Context, s *session) error {
		var all []burst
		for run := range s.runs {
			s.logf("run %d of %d", run+1, s.runs)
			b, err := s.runNaive(ctx, naiveOptions{agents: s.agents, over: time.Second, clear: true})
			if err != nil {
				return err
			}
			all = append(all, b)
		}
		s.add("naive-1000/left5s", "keys", bursts(all, func(b burst) float64 { return float64(b.left) }))
		s.add("naive-1000/lost", "keys", bursts(all, func(b burst) float64 { return float64(b.lost) }))
		s.add("naive-1000/serverMemory", "bytes", bursts(all, func(b burst) float64 { return float64(b.memory) }))
		return nil
	},
}

// naiveOptions holds the parameters of cluster.naively.
type naiveOptions struct {
	agents int
	over   time.Duration
	clear  bool
}

// runNaive runs the baseline on its own control plane, because it overloads the API server.
func (s *session) runNaive(ctx context.Context, opts naiveOptions) (b burst, err error) {
	c, log, err := s.startAudited(ctx)
	if err != nil {
		return b, err
	}
	defer c.closing(&err)
	return c.naively(ctx, log, opts.agents, opts.over, opts.clear)
}

func naiveWhat(n int) string {
	return fmt.Sprintf("%d agents that each patch their own key, one try of %s", n, naiveTimeout)
}

// naively has n agents patch their keys, the first now, the last after the time over: each sends one merge patch, which
// the API server tries again when another was faster. clear removes the keys, else they change.
func (c *cluster) naively(ctx context.Context, log auditLog, n int, over time.Duration, clear bool) (b burst,
	err error) {
	keys := nodeNames(n)
	if err := c.createPolicy(ctx, naivePolicy, keys); err != nil {
		return b, err
	}
	watching, stop := context.WithCancel(ctx)
	defer stop()
	versions, err := c.watchVersions(watching, apiserver.TopologyAwarePolicies, namespace, naivePolicy)
	if err != nil {
		return b, err
	}
	var clients []dynamic.ResourceInterface
	for range keys {
		client, err := c.naiveClient(ctx)
		if err != nil {
			return b, err
		}
		clients = append(clients, client)
	}
	value := "null"
	if !clear {
		value = `{"generation": 4}`
	}
	left := func(written []version) int {
		left := n
		for _, v := range written {
			left -= v.removed + v.changed
		}
		return left
	}
	// When play ends all have ended.
	return c.measureBurst(ctx, log, naiveAgent, []*versionLog{versions}, 0, left, func() (time.Time, error) {
		var patching sync.WaitGroup
		for i, key := range keys {
			patching.Go(func() {
				if pause(ctx, over*time.Duration(i)/time.Duration(max(n-1, 1))) != nil {
					return
				}
				trying, cancel := context.WithTimeout(ctx, naiveTimeout)
				defer cancel()
				patch := fmt.Sprintf(`{"status":{"nodes":{%q:%s}}}`, key, value)
				// Whether it was done is seen at the resource.
				_, _ = clients[i].Patch(trying, naivePolicy, types.MergePatchType, []byte(patch), metav1.PatchOptions{},
					"status")
			})
		}
		err := pause(ctx, over)
		last := time.Now()
		patching.Wait()
		return last, err
	})
}

// naiveClient is a client with a connection of its own, which is open.
func (c *cluster) naiveClient(ctx context.Context) (dynamic.ResourceInterface, error) {
	config := c.server.Config()
	config.UserAgent = naiveAgent + "/1"
	config.Dial = (&net.Dialer{}).DialContext // with one of its own client-go shares no connection
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("make a client: %w", err)
	}
	policies := client.Resource(apiserver.TopologyAwarePolicies).Namespace(namespace)
	if _, err := policies.List(ctx, metav1.ListOptions{Limit: 1, LabelSelector: "none=none"}); err != nil {
		return nil, fmt.Errorf("open a connection: %w", err)
	}
	return policies, nil
}
