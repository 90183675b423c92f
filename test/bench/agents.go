package main

import (
	"cmp"
	"context"
	"encoding/json"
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
	activeAgents = 5               // the number of elected agents that watch Nodes and clean up
	agentWorkers = 4               // concurrent reconciles per agent
	settleTime   = 3 * time.Second // how long an agent must be elected before it becomes active
	gossipPort   = 7947
)

const (
	// policyTarget is the name of the entries target in the agent configuration.
	policyTarget = "nri-topology-aware"
	// gossipSeeds is the number of static peers. Agents discover the remaining members through gossip.
	gossipSeeds = 5
)

// agentOptions configures a group of agent processes.
type agentOptions struct {
	seeds  int            // the first agents serve as static peers
	fields map[string]any // top-level configuration fields, which replace those of agentOptions.config
}

// config returns the configuration of the agent with index i. The SweepReport and the HTTP servers are off by default.
func (o agentOptions) config(i int, keyFile string) map[string]any {
	gossipConfig := map[string]any{"bindAddress": gossipIP(i), "port": gossipPort, "keyFile": keyFile}
	// Every agent joins the gossip cluster through the first o.seeds agents.
	if o.seeds > 0 {
		var peers []string
		for seed := range o.seeds {
			peers = append(peers, fmt.Sprintf("%s:%d", gossipIP(seed), gossipPort))
		}
		gossipConfig["peers"] = peers
	}

	config := map[string]any{
		"gossip": gossipConfig,
		"http":   map[string]any{"debugAddress": "", "metricsAddress": ""},
		"report": map[string]any{"name": ""},
	}
	maps.Copy(config, o.fields)
	return config
}

// gossipIP returns the loopback IP of agent i. Its middle bytes are the low 16 bits of this process's PID, so that
// concurrent invocations of the command do not bind the same addresses.
func gossipIP(i int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", byte(pid>>8), byte(pid), i+1) // the last byte counts from 1
}

// writeConfig writes an AgentConfiguration with the given top-level fields, as JSON.
func writeConfig(path string, fields map[string]any) error {
	config := map[string]any{"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration"}
	maps.Copy(config, fields)
	data, err := json.Marshal(config)
	if err != nil {
		return fmt.Errorf("encode the configuration: %w", err)
	}
	return os.WriteFile(path, data, 0o600)
}

// startAgents starts an agent process for each node, without waiting for readiness.
func (r *runner) startAgents(ctx context.Context, kubeconfig string, nodes []string, opts agentOptions) (daemonGroup, error) {
	dir, err := os.MkdirTemp(r.tempDir, "agents-")
	if err != nil {
		return nil, err
	}
	keyFile := filepath.Join(dir, "gossip-key")
	key := gossip.GenerateKey() + "\n"
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		return nil, err
	}

	return startForEachNode(nodes, func(i int, node string) (*daemon, error) {
		configFile := filepath.Join(dir, node+".yaml")
		if err := writeConfig(configFile, opts.config(i, keyFile)); err != nil {
			return nil, err
		}
		return r.startDaemon(ctx, node, r.unstale, "agent", "--config", configFile, "--node", node, "--kubeconfig", kubeconfig)
	})
}

// candidateOptions configures the baseline that uses Lease-based leader election. See baselines/candidate.
type candidateOptions struct {
	lease       string // name of the Lease
	policy      string // name of the policy that the leader cleans up; empty for none
	gracePeriod time.Duration
}

// startCandidates starts a process for each node. The processes compete for a Lease. startCandidates does not wait for
// a leader.
func (r *runner) startCandidates(ctx context.Context, kubeconfig string, nodes []string, opts candidateOptions) (daemonGroup, error) {
	binary, err := r.buildBinary(ctx, candidatePackage)
	if err != nil {
		return nil, err
	}
	return startForEachNode(nodes, func(_ int, node string) (*daemon, error) {
		return r.startDaemon(ctx, node, binary,
			"-kubeconfig", kubeconfig,
			"-identity", node,
			"-namespace", namespace,
			"-lease", opts.lease,
			"-policy", opts.policy,
			"-grace-period", opts.gracePeriod.String())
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

// entriesOptions configures agents in Enforce mode that remove stale keys from status.nodes.
type entriesOptions struct {
	resource      schema.GroupVersionResource // defaults to TopologyAwarePolicies
	names         []string                    // of the objects in the namespace; empty selects all
	gracePeriod   time.Duration
	sweepInterval time.Duration // defaults to 5 minutes, as in the agent
	report        string        // name of the SweepReport, if any
}

// agentOptions applies the defaults and converts the options to fields of the agent configuration.
func (o entriesOptions) agentOptions() agentOptions {
	resource := cmp.Or(o.resource, apiserver.TopologyAwarePolicies)
	sweepInterval := cmp.Or(o.sweepInterval, 5*time.Minute)
	return agentOptions{
		seeds: gossipSeeds,
		fields: map[string]any{
			"mode":          "Enforce",
			"gracePeriod":   o.gracePeriod.String(),
			"sweepInterval": sweepInterval.String(),
			"report":        map[string]any{"name": o.report},
			"entries":       []any{newEntriesTarget(resource, o.names)},
		},
	}
}

// newEntriesTarget returns the configuration of a target that removes stale keys from status.nodes of the named objects
// in the benchmark namespace. Without names, it covers all objects of the resource in that namespace. The target is
// trusted, so that a key is removed even if no agent has ever seen a Node of that name.
func newEntriesTarget(resource schema.GroupVersionResource, names []string) map[string]any {
	target := map[string]any{
		"name":      policyTarget,
		"namespace": namespace,
		"trusted":   true,
		"resource":  map[string]any{"group": resource.Group, "version": resource.Version, "resource": resource.Resource},
		"paths":     []any{map[string]any{"path": "status.nodes"}},
	}
	if len(names) > 0 {
		target["names"] = names
	}
	return target
}
