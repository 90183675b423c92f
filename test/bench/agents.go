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
	activeAgents = 5
	agentWorkers = 4
	settleTime   = 3 * time.Second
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

// gossipIP returns the loopback IP of agent i. It includes the PID, so that benchmarks can run concurrently.
func gossipIP(i int) string {
	return fmt.Sprintf("127.%d.%d.%d", byte(os.Getpid()>>8), byte(os.Getpid()), i+1)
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
	if err := os.WriteFile(keyFile, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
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

// startCandidates starts a Lease candidate process for each node. The leader cleans up the named policy, if any.
func (r *runner) startCandidates(ctx context.Context, kubeconfig string, nodes []string, lease, policy string, gracePeriod time.Duration) (daemonGroup, error) {
	binary, err := r.buildBinary(ctx, candidatePackage)
	if err != nil {
		return nil, err
	}
	return startForEachNode(nodes, func(_ int, node string) (*daemon, error) {
		return r.startDaemon(ctx, node, binary, "-kubeconfig", kubeconfig, "-identity", node, "-namespace", namespace,
			"-lease", lease, "-policy", policy, "-grace-period", gracePeriod.String())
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

func (o entriesOptions) agentOptions() agentOptions {
	return agentOptions{seeds: gossipSeeds, fields: map[string]any{
		"mode":          "Enforce",
		"gracePeriod":   o.gracePeriod.String(),
		"sweepInterval": cmp.Or(o.sweepInterval, 5*time.Minute).String(),
		"report":        map[string]any{"name": o.report},
		"entries":       []any{newEntriesTarget(cmp.Or(o.resource, apiserver.TopologyAwarePolicies), o.names)},
	}}
}

// newEntriesTarget returns the configuration of a target for the named objects in the namespace, or for all of them.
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
