// Package agentfleet runs many agents in one process against a real API server, and applies a script of events to
// them, such as starts, graceful stops and crashes.
//
// Each agent runs agent.New and Run, with its own connection to the API server. The agents gossip with real memberlist
// over a memnet.Network. There are no kubelets or pods, and the EndpointSlice controller is simulated.
package agentfleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	// UserAgent is the product name in the User-Agent header of all agents of a Fleet.
	UserAgent = "unstale-fleet"
	// AppliedMessage is logged when an agent becomes ready, and after each configuration reload.
	AppliedMessage = "configuration applied"

	gossipPort = 7947
)

// Options configures a Fleet.
type Options struct {
	// API is the client configuration of the agents and the Fleet. It needs administrator access.
	API *rest.Config
	// Network carries the agents' gossip.
	Network *memnet.Network
	// Dir is an existing directory for the configuration file, which all agents share.
	Dir string
	// Config holds top-level YAML fields of that file. The Fleet sets apiVersion, kind, mode, gossip and http.
	Config string
	// Service names a Service in the default namespace whose EndpointSlices the Fleet maintains. If it is empty, the
	// agents behave as with static peers.
	Service string
}

// Fleet is a set of agents, at most one per node. Its methods are safe for concurrent use.
type Fleet struct {
	options    Options
	configFile string
	nodes      dynamic.ResourceInterface
	logs       logRecorder
	stats      statsRecorder
	service    *service // nil with static peers
	running    sync.WaitGroup

	mu      sync.Mutex           // guards the following fields
	agents  map[string]*instance // running agents by node name
	numbers map[string]int       // agent numbers by node name; a node keeps its number, and so its IP, across restarts
	events  []Event              // passed to Play so far
	exits   Exits
}

// instance is a running agent.
type instance struct {
	conn    *apiConnection
	address netip.AddrPort
	cancel  context.CancelFunc
}

// Exits counts the agents that have exited, by result. It excludes killed agents.
type Exits struct {
	Clean       int
	EntriesLeft int   // exited with an agent.EntriesLeftError
	Failed      int   // exited with any other error
	LastError   error // nil if all exits were clean
}

// New returns a Fleet without agents. It writes the agents' configuration file and, if options.Service is set, starts to
// maintain the EndpointSlices. Unless it fails, the caller must call Close.
func New(options Options) (*Fleet, error) {
	client, err := dynamic.NewForConfig(options.API)
	if err != nil {
		return nil, err
	}
	f := &Fleet{
		options:    options,
		configFile: filepath.Join(options.Dir, "agents.yaml"),
		nodes:      client.Resource(apiserver.Nodes),
		agents:     make(map[string]*instance),
		numbers:    make(map[string]int),
	}

	if err := f.writeConfig(options.Config); err != nil {
		return nil, err
	}
	if options.Service != "" {
		f.service, err = startService(client, options.Service)
		if err != nil {
			return nil, err
		}
	}
	return f, nil
}

// writeConfig atomically replaces the configuration file with the Fleet's own settings, followed by the given top-level
// YAML fields. Running agents reload it within 5 seconds.
func (f *Fleet) writeConfig(fields string) error {
	serviceField := "" // an optional last field of the gossip section
	if f.options.Service != "" {
		serviceField = fmt.Sprintf(", service: {namespace: default, name: %s}", f.options.Service)
	}
	text := fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
gossip: {bindAddress: 127.0.0.1, port: %d, insecure: true%s}
http: {debugAddress: "", metricsAddress: ""}
%s
`, gossipPort, serviceField, fields)

	tempFile := f.configFile + ".new"
	if err := os.WriteFile(tempFile, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the agent configuration: %w", err)
	}
	if err := os.Rename(tempFile, f.configFile); err != nil {
		return fmt.Errorf("write the agent configuration: %w", err)
	}
	return nil
}

// startAgent starts the agent of a node, without waiting for it to become ready. It fails if one is already running.
func (f *Fleet) startAgent(node string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.agents[node] != nil {
		return fmt.Errorf("start agent %s: already running", node)
	}

	// A node keeps its number, and therefore its IP, across restarts.
	number, ok := f.numbers[node]
	if !ok {
		number = len(f.numbers) + 1
		f.numbers[node] = number
	}

	conn, err := newAPIConnection(f.options.API, &f.stats)
	if err != nil {
		return err
	}
	nodeAgent, err := f.newAgent(node, number, conn)
	if err != nil {
		return fmt.Errorf("start agent %s: %w", node, err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	inst := &instance{conn: conn, address: netip.AddrPortFrom(agentIP(number), gossipPort), cancel: cancel}
	f.agents[node] = inst
	f.service.setPhase(number, node, podStarting)
	f.running.Go(func() {
		defer cancel()
		runErr := nodeAgent.Run(ctx)
		f.recordExit(node, inst, runErr)
	})
	return nil
}

// newAgent creates an agent that reaches the API server through conn, gossips on the Fleet's network, and logs to the
// Fleet's recorder. The number determines the agent's IP. The agent's simulated pod becomes ready when the agent logs
// AppliedMessage.
func (f *Fleet) newAgent(node string, number int, conn *apiConnection) (*agent.Agent, error) {
	markPodReady := func(entry zapcore.Entry) error {
		if entry.Message == AppliedMessage {
			f.service.setPhase(number, node, podReady)
		}
		return nil
	}
	core := &recordingCore{recorder: &f.logs, conn: conn}
	ip := agentIP(number).String()

	return agent.New(agent.Options{
		ConfigFile: f.configFile,
		Node:       node,
		Role:       gossip.RoleAgent,
		Version:    "dev",
		API:        conn.config,
		UserAgent:  UserAgent + "/1",
		Log:        zap.New(core, zap.Hooks(markPodReady)),
		Gossip: func(cfg *gossip.Config) {
			cfg.BindAddress = ip
			cfg.AdvertiseAddress = ip
			cfg.Transport = f.options.Network.Transport
			if f.service == nil { // there are no EndpointSlices to discover peers from
				cfg.Peers = f.listPeers
			}
		},
	})
}

// listPeers returns the gossip addresses of running agents. A Fleet without a Service uses it for peer discovery.
// listPeers returns at most endpointsPerSlice addresses, because a joining agent would read only one EndpointSlice of a
// real Service.
func (f *Fleet) listPeers(context.Context) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var peers []string
	for _, inst := range f.agents {
		if len(peers) < endpointsPerSlice {
			peers = append(peers, inst.address.String())
		}
	}
	return peers, nil
}

// recordExit cleans up after an agent whose Run returned err: it closes the API connection, deletes the simulated pod, and
// counts the result in Exits. A killed agent is not counted and keeps its pod, as after a machine failure.
func (f *Fleet) recordExit(node string, inst *instance, err error) {
	inst.conn.close()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.agents[node] != inst {
		return // killAgent has already removed it
	}
	delete(f.agents, node)
	f.service.setPhase(f.numbers[node], node, podDeleted)

	var entriesLeft *agent.EntriesLeftError
	switch {
	case err == nil:
		f.exits.Clean++
		return
	case errors.As(err, &entriesLeft):
		f.exits.EntriesLeft++
	default:
		f.exits.Failed++
	}
	f.exits.LastError = fmt.Errorf("%s: %w", node, err)
}

// stopAgent simulates a graceful pod deletion: it marks the pod as terminating, and cancels the agent as SIGTERM would. It
// does not wait for the agent to exit.
func (f *Fleet) stopAgent(node string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	inst := f.agents[node]
	if inst == nil {
		return fmt.Errorf("stop agent %s: not running", node)
	}
	f.service.setPhase(f.numbers[node], node, podTerminating)
	inst.cancel()
	return nil
}

// killAgent simulates SIGKILL. Goroutines cannot be killed, so it disconnects the agent from the API server and from
// gossip, and then lets it shut down without any visible effect.
func (f *Fleet) killAgent(node string) error {
	f.mu.Lock()
	inst := f.agents[node]
	delete(f.agents, node)
	f.mu.Unlock()
	if inst == nil {
		return fmt.Errorf("kill agent %s: not running", node)
	}

	inst.conn.close()
	f.options.Network.Kill(node)
	inst.cancel()
	return nil
}

// Running returns the sorted names of the nodes with a running agent.
func (f *Fleet) Running() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.agents))
}

// Wait blocks until all agents have exited. Stop or kill them first.
func (f *Fleet) Wait() Exits {
	f.running.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.exits
}

// Close kills the remaining agents and waits for them to exit. It may be called more than once.
func (f *Fleet) Close() {
	for _, node := range f.Running() {
		_ = f.killAgent(node) // fails only if the agent has just exited
	}
	f.running.Wait()
	f.service.close()
}
