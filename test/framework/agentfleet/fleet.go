// Package agentfleet runs many agents in one process against a real API server, for the benchmarks.
//
// Each agent runs agent.New and Run, with its own connection to the API server. The agents gossip with real memberlist
// over a memnet.Network. There are no kubelets or pods.
package agentfleet

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/memnet"
)

// UserAgent is the product name in the User-Agent header of all agents of a Fleet.
const UserAgent = "unstale-fleet"

const gossipPort = 7947

// Options configures a Fleet.
type Options struct {
	// API is the Fleet's own client configuration, with which it writes EndpointSlices.
	API *rest.Config
	// Network carries the agents' gossip.
	Network *memnet.Network
	// Dir is an existing directory for the configuration file, which all agents share.
	Dir string
	// Config holds top-level fields of that file. The Fleet sets apiVersion, kind, gossip and http.
	Config map[string]any
	// Service is that of the agents. The Fleet adds each agent to its EndpointSlices, and never removes one. If Service is
	// empty, the agents join each other directly, and skip the majority check.
	Service types.NamespacedName
}

// Fleet is a set of agents, one per node. Its methods are safe for concurrent use, except that calls to Start must not
// overlap.
type Fleet struct {
	options    Options
	configFile string
	client     dynamic.Interface
	stats      statsRecorder

	mu     sync.Mutex
	agents []*instance // append-only
}

type instance struct {
	node, ip string
	conn     *apiConnection
	cancel   context.CancelFunc
	exited   chan struct{}
	err      error // of Run; set before exited is closed
}

// New returns a Fleet without agents. The caller must call Close.
func New(options Options) (*Fleet, error) {
	client, err := dynamic.NewForConfig(options.API)
	if err != nil {
		return nil, err
	}
	gossipConfig := map[string]any{"bindAddress": "127.0.0.1", "port": gossipPort, "insecure": true}
	if options.Service.Name != "" {
		gossipConfig["service"] = map[string]any{"namespace": options.Service.Namespace, "name": options.Service.Name}
	}
	config := map[string]any{
		"apiVersion": "unstale.dev/v1alpha1",
		"kind":       "AgentConfiguration",
		"gossip":     gossipConfig,
		"http":       map[string]any{"debugAddress": "", "metricsAddress": ""},
	}
	maps.Copy(config, options.Config)
	data, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	f := &Fleet{options: options, configFile: filepath.Join(options.Dir, "agents.yaml"), client: client}
	return f, os.WriteFile(f.configFile, data, 0o600)
}

// Start starts the agent of a node with the given client configuration, without waiting for it to become ready. The agent runs
// until Stop or Close, or until ctx is done.
func (f *Fleet) Start(ctx context.Context, node string, api *rest.Config) error {
	conn, err := newAPIConnection(api, &f.stats)
	if err != nil {
		return err
	}
	number := len(f.listAgents()) + 1
	inst := &instance{node: node, ip: fmt.Sprintf("10.0.%d.%d", number/256, number%256), conn: conn, exited: make(chan struct{})}
	nodeAgent, err := agent.New(agent.Options{
		ConfigFile: f.configFile,
		Node:       node,
		Role:       gossip.RoleAgent,
		Version:    "dev",
		API:        conn.config,
		UserAgent:  UserAgent + "/1",
		Log:        zap.NewNop(),
		Gossip: func(cfg *gossip.Config) {
			cfg.BindAddress = inst.ip
			cfg.AdvertiseAddress = inst.ip
			cfg.Transport = f.options.Network.Transport
			if f.options.Service.Name == "" {
				cfg.Peers = f.listPeers
			}
		},
	})
	if err != nil {
		return fmt.Errorf("start agent %s: %w", node, err)
	}

	if f.options.Service.Name != "" {
		if err := f.writeLastSlice(ctx, append(f.listAgents(), inst)); err != nil {
			return fmt.Errorf("add agent %s to an EndpointSlice: %w", node, err)
		}
	}
	ctx, inst.cancel = context.WithCancel(ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.agents = append(f.agents, inst)
	go func() {
		defer close(inst.exited)
		defer conn.close()
		inst.err = nodeAgent.Run(ctx)
	}()
	return nil
}

func (f *Fleet) listAgents() []*instance {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.agents)
}

// listPeers returns as many gossip addresses as a joining agent would read from one EndpointSlice.
func (f *Fleet) listPeers(context.Context) ([]string, error) {
	agents := f.listAgents()
	var peers []string
	for _, i := range rand.Perm(len(agents))[:min(len(agents), endpointsPerSlice)] {
		peers = append(peers, fmt.Sprintf("%s:%d", agents[i].ip, gossipPort))
	}
	return peers, nil
}

// Stop stops the agent of a node as SIGTERM would, waits for it to exit, and returns its error.
func (f *Fleet) Stop(node string) error {
	for _, inst := range f.listAgents() {
		if inst.node == node {
			inst.cancel()
			<-inst.exited
			return inst.err
		}
	}
	return fmt.Errorf("node %s has no agent", node)
}

// Close kills the agents and waits for them to exit. Goroutines cannot be killed, so it disconnects each agent from the
// API server and from gossip, and then lets it shut down without any visible effect.
func (f *Fleet) Close() {
	agents := f.listAgents()
	for _, inst := range agents {
		inst.conn.close()
		f.options.Network.Kill(inst.node)
		inst.cancel()
	}
	for _, inst := range agents {
		<-inst.exited
	}
}
