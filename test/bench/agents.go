package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Defaults of the agent that the benchmarks depend on.
const (
	activeAgents         = 5               // the number of elected agents that watch Nodes and clean up
	agentWorkers         = 4               // concurrent reconciles per agent
	settleTime           = 3 * time.Second // how long an agent must be elected before it becomes active
	writeWindow          = 6 * time.Second // the longest that a patch may take
	gossipPort           = 7947
	defaultSweepInterval = 5 * time.Minute
)

// The conventional way to run a controller is a Deployment with a leader and one standby.
const (
	baselineReplicas   = 2
	baselineDeployment = "2 replicas with client-go's leader election at its defaults"
)

// policyTarget is the name of the entries target in the agent configuration.
const policyTarget = "nri-topology-aware"

// startAgents installs the chart, and starts an agent process for each node, without waiting for readiness. fields holds top-level
// fields of the configuration.
func (r *runner) startAgents(ctx context.Context, c *cluster, nodes []string, fields map[string]any) (daemonGroup, error) {
	if err := r.installChart(ctx, c, fields); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(r.tempDir, "agents-")
	if err != nil {
		return nil, err
	}
	keyFile := filepath.Join(dir, "gossip-key")
	if err := os.WriteFile(keyFile, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		return nil, err
	}
	// An agent must see half of its peers to own anything, so five peers let failover kill any agent. Agents discover
	// the remaining members through gossip.
	var peers []string
	for i := range min(len(nodes), 5) {
		peers = append(peers, fmt.Sprintf("%s:%d", gossipIP(i), c.gossipPort))
	}

	return startForEachNode(nodes, func(i int, node string) (*daemon, error) {
		config := map[string]any{
			"apiVersion": "unstale.dev/v1alpha1",
			"kind":       "AgentConfiguration",
			"gossip":     map[string]any{"bindAddress": gossipIP(i), "port": c.gossipPort, "keyFile": keyFile, "peers": peers},
			"http":       map[string]any{"debugAddress": "", "metricsAddress": ""},
		}
		maps.Copy(config, fields)
		data, err := json.Marshal(config)
		if err != nil {
			return nil, err
		}
		configFile, kubeconfig := filepath.Join(dir, node+".yaml"), filepath.Join(dir, node+".kubeconfig")
		if err := errors.Join(os.WriteFile(configFile, data, 0o600), c.writeAgentKubeconfig(ctx, node, kubeconfig)); err != nil {
			return nil, err
		}
		return r.startDaemon(ctx, node, r.unstale, "agent", "--config", configFile, "--node", node, "--kubeconfig", kubeconfig)
	})
}

// gossipIP returns the loopback IP of agent i. Its middle bytes are the low 16 bits of this process's PID, so that
// concurrent invocations of the command do not bind the same addresses.
func gossipIP(i int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", byte(pid>>8), byte(pid), i+1)
}

// startCandidates starts the binary of baselines/candidate for each replica, without waiting for a leader.
func (r *runner) startCandidates(ctx context.Context, c *cluster, binary string, flags ...string) (daemonGroup, error) {
	return startForEachNode(nodeNames(baselineReplicas), func(_ int, node string) (*daemon, error) {
		args := append([]string{"-kubeconfig", c.server.Kubeconfig, "-identity", node, "-namespace", namespace}, flags...)
		return r.startDaemon(ctx, node, binary, args...)
	})
}

// startForEachNode calls start for each node. If a call fails, it kills the daemons that have already started.
func startForEachNode(nodes []string, start func(i int, node string) (*daemon, error)) (daemonGroup, error) {
	var group daemonGroup
	for i, node := range nodes {
		d, err := start(i, node)
		if err != nil {
			group.kill()
			return nil, err
		}
		group = append(group, d)
	}
	return group, nil
}

// entriesOptions configures agents that remove stale keys from status.nodes.
type entriesOptions struct {
	resource      schema.GroupVersionResource // defaults to TopologyAwarePolicies
	names         []string                    // of the objects in the namespace; empty selects all
	gracePeriod   time.Duration
	sweepInterval time.Duration // defaults to 5 minutes, as in the agent
	report        string        // name of the SweepReport, if any
	clearOnStop   bool
}

// config returns top-level fields of the agent configuration.
func (o entriesOptions) config() map[string]any {
	resource := cmp.Or(o.resource, apiserver.TopologyAwarePolicies)
	target := map[string]any{
		"name":        policyTarget,
		"namespace":   namespace,
		"trusted":     true, // remove a key even if no agent has ever seen its Node
		"clearOnStop": o.clearOnStop,
		"resource":    map[string]any{"group": resource.Group, "version": resource.Version, "resource": resource.Resource},
		"paths":       []any{map[string]any{"path": "status.nodes"}},
	}
	if len(o.names) > 0 {
		target["names"] = o.names
	}
	return map[string]any{
		"enforce":       []string{policyTarget},
		"gracePeriod":   o.gracePeriod.String(),
		"sweepInterval": cmp.Or(o.sweepInterval, defaultSweepInterval).String(),
		"report":        map[string]any{"name": o.report},
		"entries":       []any{target},
	}
}
