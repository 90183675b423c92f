// Package agentfleet runs many agents in one process against one real API server, and plays a script to them: starts, stops,
// kills, Nodes that are deleted, new configurations, splits of the network.
//
// The agents are the real ones, agent.New and Run, each with connections of its own to the API server, and with
// memberlist between them, over a memnet.Network. What a run was made of stands in its Report.
package agentfleet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

// UserAgent is how the API server's logs name all agents of a Fleet.
const UserAgent = "unstale-lab/1"

// AppliedMessage is logged when an agent becomes ready, and after each configuration reload.
const AppliedMessage = "configuration applied"

// Options are what a Fleet is made of.
type Options struct {
	API     *rest.Config // the API server, with every right
	Network *memnet.Network
	Folder  string // for the agents' configuration, which they share
	Config  string // what stands in it besides gossip and http
	// Service names a Service in the default namespace whose EndpointSlices the Fleet maintains. If it is empty, the agents
	// behave as with static peers.
	Service string
}

// A Fleet holds the agents.
type Fleet struct {
	options Options
	file    string
	nodes   dynamic.ResourceInterface
	said    said
	stats   statsRecorder
	service *service // nil with static peers
	running sync.WaitGroup

	mu      sync.Mutex
	agents  map[string]*process // that run, by node; guarded by mu
	numbers map[string]int      // of each node that ever had one, for its address; guarded by mu
	played  []Event             // guarded by mu
	ended   Ended               // guarded by mu
}

// A process is one agent, from its start to its end.
type process struct {
	link    *link
	address netip.AddrPort
	cancel  context.CancelFunc
}

// Ended counts how agents ended that were not killed.
type Ended struct {
	Clean       int
	EntriesLeft int       // the agent says that it left an entry
	Failed      int       // in any other way
	Error       error     // the last one
	Last        time.Time // when the last one ended
}

// port is where the agents gossip, each at an address of its own.
const port = 7947

// New makes a Fleet without agents.
func New(options Options) (*Fleet, error) {
	client, err := dynamic.NewForConfig(options.API)
	if err != nil {
		return nil, err
	}
	l := &Fleet{
		options: options, file: filepath.Join(options.Folder, "agents.yaml"), nodes: client.Resource(apiserver.Nodes),
		agents: make(map[string]*process), numbers: make(map[string]int),
	}
	if err = l.configure(options.Config); err == nil && options.Service != "" {
		l.service, err = startService(client, options.Service)
	}
	return l, err
}

// configure gives all agents a new configuration: those that run find it within 5 s, as they do in a cluster.
func (l *Fleet) configure(text string) error {
	discovery := ""
	if l.options.Service != "" {
		discovery = fmt.Sprintf(", service: {namespace: default, name: %s}", l.options.Service)
	}
	text = fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
gossip: {bindAddress: 127.0.0.1, port: %d, insecure: true%s}
http: {debugAddress: "", metricsAddress: ""}
%s
`, port, discovery, text)
	err := os.WriteFile(l.file+".new", []byte(text), 0o600)
	if err == nil {
		err = os.Rename(l.file+".new", l.file)
	}
	if err != nil {
		return fmt.Errorf("write the agents' configuration: %w", err)
	}
	return nil
}

// start starts the agent of a node.
func (l *Fleet) start(node string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.agents[node] != nil {
		return fmt.Errorf("start the agent of %s: it runs already", node)
	}
	number, known := l.numbers[node]
	if !known {
		number = len(l.numbers) + 1
		l.numbers[node] = number
	}
	link, err := newLink(l.options.API, &l.stats)
	if err != nil {
		return err
	}
	p := &process{link: link, address: netip.AddrPortFrom(agentIP(number), port)}
	a, err := agent.New(agent.Options{
		ConfigFile: l.file, Node: node, Role: gossip.RoleAgent, Version: "lab", API: link.config, UserAgent: UserAgent,
		Log: zap.New(&listener{said: &l.said, link: link}, zap.Hooks(func(e zapcore.Entry) error {
			if e.Message == AppliedMessage {
				l.service.setPhase(number, node, podReady)
			}
			return nil
		})),
		Gossip: func(c *gossip.Config) {
			c.BindAddress, c.AdvertiseAddress = p.address.Addr().String(), p.address.Addr().String()
			c.Transport = l.options.Network.Transport
			if l.service == nil {
				c.Peers = l.peers
			}
		},
	})
	if err != nil {
		return fmt.Errorf("start the agent of %s: %w", node, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.cancel = cancel
	l.agents[node] = p
	l.service.setPhase(number, node, podStarting)
	l.running.Go(func() {
		defer cancel()
		l.end(node, p, a.Run(ctx))
	})
	return nil
}

// maxPeers is how many addresses of others a new agent gets, as from an EndpointSlice.
const maxPeers = 100

func (l *Fleet) peers(context.Context) ([]string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var peers []string
	for _, p := range l.agents {
		if len(peers) < maxPeers {
			peers = append(peers, p.address.String())
		}
	}
	return peers, nil
}

// end notes how an agent ended.
func (l *Fleet) end(node string, p *process, err error) {
	p.link.cut() // nothing is left to be sent; this frees the connections
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.agents[node] != p {
		return // killed
	}
	delete(l.agents, node)
	l.service.setPhase(l.numbers[node], node, podDeleted)
	l.ended.Last = time.Now()
	var left *agent.EntriesLeftError
	switch {
	case err == nil:
		l.ended.Clean++
		return
	case errors.As(err, &left):
		l.ended.EntriesLeft++
	default:
		l.ended.Failed++
	}
	l.ended.Error = fmt.Errorf("%s: %w", node, err)
}

// stop does what SIGTERM does, and does not wait.
func (l *Fleet) stop(node string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.agents[node]
	if p == nil {
		return fmt.Errorf("stop the agent of %s: none runs", node)
	}
	l.service.setPhase(l.numbers[node], node, podTerminating)
	p.cancel()
	return nil
}

// kill ends an agent as SIGKILL does: from now on nothing that it does reaches anybody. What is left of it ends by
// itself.
func (l *Fleet) kill(node string) error {
	l.mu.Lock()
	p := l.agents[node]
	delete(l.agents, node)
	l.mu.Unlock()
	if p == nil {
		return fmt.Errorf("kill the agent of %s: none runs", node)
	}
	p.link.cut()
	l.options.Network.Kill(node)
	p.cancel()
	return nil
}

// Running are the nodes whose agents run, sorted.
func (l *Fleet) Running() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var nodes []string
	for node := range l.agents {
		nodes = append(nodes, node)
	}
	slices.Sort(nodes)
	return nodes
}

// Said tells how often living agents have logged a message, all together.
func (l *Fleet) Said(message string) int { return l.said.count(message) }

// Wait waits until all agents have ended that were stopped or killed, if no others run.
func (l *Fleet) Wait() Ended {
	l.running.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended
}

// Close kills what runs and waits for its end.
func (l *Fleet) Close() {
	for _, node := range l.Running() {
		_ = l.kill(node) // or it has just ended
	}
	l.running.Wait()
	l.service.close()
}
