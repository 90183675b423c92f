package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	gossipMembers = 5000
	gossipLeavers = 1000
	gossipCPUGoal = 5 // percent of a core, when idle
	// endpointsPerSlice is the default maximum of the EndpointSlice controller.
	endpointsPerSlice = 100
)

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

var gossipBenchmark = benchmark{
	name:        "gossip",
	description: "one agent joins 4,999 simulated members and is elected, and then 1,000 members leave at once; slow",
	slow:        true,
	run: func(ctx context.Context, r *runner) (err error) {
		for run := 0; run < r.runs && err == nil; run++ {
			log.Printf("run %d of %d", run+1, r.runs)
			err = r.measureGossip(ctx)
		}
		return err
	},
}

func (r *runner) measureGossip(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)

	// The agent gets the most work: it is active, and owns the SweepReport and the policy. No active member leaves.
	names := nodeNames(max(r.scaled(gossipMembers), 2*activeAgents))
	names = gossip.Rank(names, "unstale.dev/active", len(names))
	active := names[:activeAgents]
	copy(active, gossip.Rank(active, election.ReportKey, activeAgents))
	policy := types.NamespacedName{Namespace: namespace, Name: "a"}
	for gossip.Owner(active, election.Key(apiserver.TopologyAwarePolicies, policy)) != names[0] {
		policy.Name += "a"
	}
	remaining := len(names) - r.scaled(gossipLeavers)

	log.Printf("creating %d Nodes", len(names))
	if err := c.createNodesAndPolicies(ctx, names, policy.Name); err != nil {
		return err
	}
	key, keyFile := gossip.GenerateKey(), filepath.Join(r.tempDir, "gossip-key")
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		return err
	}
	members, err := c.startMembers(ctx, names, key)
	if err != nil {
		return err
	}
	address := members.packets.LocalAddr().(*net.UDPAddr)
	if err := c.writeAgentEndpoints(ctx, names, address); err != nil {
		return err
	}

	gracePeriod := max(time.Minute/time.Duration(r.scale), 15*time.Second) // the default, at full scale
	debugAddress := gossipIP(0) + ":7950"
	config := entriesOptions{names: []string{policy.Name}, gracePeriod: gracePeriod, report: reportName}.config()
	config["http"] = fields{"debugAddress": debugAddress, "metricsAddress": ""}
	config["gossip"] = fields{
		"bindAddress": gossipIP(0), "advertiseAddress": address.IP, "port": gossipPort, "keyFile": keyFile,
		"service": fields{"namespace": namespace, "name": "unstale"},
	}
	agent, err := r.startAgents(ctx, c, names[:1], config)
	if err != nil {
		return err
	}
	start := time.Now()
	defer agent.kill()

	waitFor := func(condition string, interval time.Duration, check func(server.Status) bool) error {
		return pollUntil(ctx, condition, 3*time.Minute, interval, func() (bool, error) {
			var body struct{ Status server.Status }
			if response, err := http.Get("http://" + debugAddress + "/debug/status"); err == nil {
				_ = json.NewDecoder(response.Body).Decode(&body)
				response.Body.Close()
			}
			return check(body.Status), agent.checkRunning()
		})
	}
	waitForKeys := func(want int) error {
		return pollUntil(ctx, fmt.Sprintf("the SweepReport lists %d agents", want), 3*time.Minute, time.Second, func() (bool, error) {
			report, err := c.getReport(ctx)
			return err == nil && len(report.Nodes) == want, err
		})
	}
	// Every phase ends with a push/pull, which overstates the CPU time. The traffic counts it at its true rate.
	measure := func(phase string, run func() error) (cpu *metric, err error) {
		log.Print(phase)
		begin, cpuBefore, sent, received := time.Now(), readCPUTime(agent[0].pid()), members.sent.Load(), members.received.Load()
		if err := errors.Join(run(), members.pushPull(), sleep(ctx, time.Second)); err != nil {
			return nil, err
		}
		seconds := time.Since(begin).Seconds()
		pushPulls := float64(members.pushPullSize.Load()) / members.pushPullPeriod().Seconds()
		r.addSample("gossip/"+phase+"/duration", "s", seconds)
		r.addSample("gossip/"+phase+"/peakMemory", "bytes", float64(agent.maxPeakRSS())).wantAtMost(busyMemoryGoal)
		r.addSample("gossip/"+phase+"/sentPerSecond", "bytes", float64(members.sent.Load()-sent)/seconds+pushPulls)
		r.addSample("gossip/"+phase+"/receivedPerSecond", "bytes", float64(members.received.Load()-received)/seconds+pushPulls)
		cpu = r.addSample("gossip/"+phase+"/cpu", "%", 100*(readCPUTime(agent[0].pid())-cpuBefore).Seconds()/seconds)
		return cpu, agent.resetPeakRSS()
	}
	measureIdle := func(phase string, window time.Duration, wantActive bool) error {
		cpu, err := measure(phase, func() error { return sleep(ctx, window) })
		if err != nil {
			return err
		}
		cpu.wantAtMost(gossipCPUGoal)
		return waitFor("the phase "+phase+" is valid", time.Second, func(s server.Status) bool {
			return s.Members == len(names) && s.Active == wantActive
		})
	}

	if err := waitFor("the agent has joined", 20*time.Millisecond, func(s server.Status) bool { return s.Members == len(names) }); err != nil {
		return err
	}
	r.addSample("gossip/timeToJoin", "s", time.Since(start).Seconds())
	if err := measureIdle("joined", gracePeriod/4, false); err != nil {
		return err
	}
	// A new member gossips about every member that it has learned of, which takes minutes. Acks carry that gossip too, so
	// a flood of pings skips the wait.
	err = pollUntil(ctx, "the agent has nothing to gossip", time.Minute, 200*time.Microsecond, func() (bool, error) {
		members.ping()
		return members.agentIsQuiet.Load(), nil
	})
	if err := errors.Join(err, sleep(ctx, time.Second), agent.resetPeakRSS()); err != nil {
		return err
	}
	r.addSample("gossip/sentAfterJoining", "bytes", float64(members.sent.Load()))
	if err := measureIdle("standby", gracePeriod/3, false); err != nil {
		return err
	}

	if err := waitFor("the agent is active", statusPollInterval, func(s server.Status) bool { return s.Active }); err != nil {
		return err
	}
	r.addSample("gossip/timeToActive", "s", time.Since(start).Seconds())
	if _, err := measure("elected", func() error { return waitForKeys(len(names)) }); err != nil {
		return err
	}
	if err := measureIdle("active", gracePeriod, true); err != nil {
		return err
	}
	r.addSample("gossip/pushPullSize", "bytes", float64(members.pushPullSize.Load()))

	// As on SIGTERM, the members have their keys in the SweepReport cleared before they leave.
	_, err = measure("leave", func() error {
		members.running.Store(int64(remaining))
		payload := fmt.Sprintf(`{"time": %q}`, time.Now().Format(time.RFC3339))
		for i := remaining; i < len(names); i++ {
			go members.sendRPC(i, fields{"id": 1, "incarnation": memberIncarnation, "method": "clear", "payload": payload})
		}
		if err := errors.Join(c.writeAgentEndpoints(ctx, names[:remaining], address), waitForKeys(remaining)); err != nil {
			return err
		}
		members.leave(remaining)
		return waitFor("the gossip has ended", time.Second, func(s server.Status) bool {
			return members.isQuiet() && s.Members == remaining && s.Active
		})
	})
	return err
}

// startMembers simulates all members but the first, until ctx is done.
func (c *cluster) startMembers(ctx context.Context, names []string, key string) (*simulatedMembers, error) {
	kubeSystem, err := c.client.Resource(apiserver.Namespaces).Get(ctx, metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	addresses, err := net.InterfaceAddrs()
	i := slices.IndexFunc(addresses, func(a net.Addr) bool {
		ip := a.(*net.IPNet).IP
		return ip.IsGlobalUnicast() && ip.To4() != nil
	})
	if i < 0 {
		return nil, errors.Join(err, errors.New("this machine needs an IPv4 address, because EndpointSlices reject loopback addresses"))
	}
	streams, err := net.ListenTCP("tcp", &net.TCPAddr{IP: addresses[i].(*net.IPNet).IP})
	if err != nil {
		return nil, err
	}
	packets, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(streams.Addr().(*net.TCPAddr).AddrPort()))
	if err != nil {
		return nil, errors.Join(err, streams.Close())
	}
	hash := sha256.Sum256([]byte(key)) // see gossip.ParseKeys
	members := &simulatedMembers{
		names:   names,
		agent:   &net.UDPAddr{IP: net.ParseIP(gossipIP(0)), Port: gossipPort},
		cipher:  transport.NewCipher(string(kubeSystem.GetUID()), [][]byte{hash[:]}),
		packets: packets,
	}
	members.running.Store(int64(len(names)))
	go members.run(ctx, streams)
	return members, nil
}

// writeAgentEndpoints makes the nodes the only endpoints of the agents' Service.
func (c *cluster) writeAgentEndpoints(ctx context.Context, nodes []string, address *net.UDPAddr) error {
	const endpoint = `{"addresses": [%q], "nodeName": %q, "zone": "eu-west-1a", "conditions": {"ready": true, "serving": true, "terminating": false},
		"targetRef": {"kind": "Pod", "namespace": "bench", "name": "unstale-%.5s", "uid": %q}}`
	const slice = `{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": [%s],
		"metadata": {"name": %q, "labels": {"kubernetes.io/service-name": "unstale"}}, "ports": [{"name": "gossip", "port": %d}]}`
	return parallelize(ctx, setupWorkers, gossipMembers/endpointsPerSlice, func(ctx context.Context, n int) error {
		var endpoints []string
		for i := n * endpointsPerSlice; i < min(len(nodes), (n+1)*endpointsPerSlice); i++ {
			endpoints = append(endpoints, fmt.Sprintf(endpoint, address.IP, nodes[i], sha256Hex(i), formatUUID(sha256Hex(i))))
		}
		name := fmt.Sprintf("unstale-%02d", n)
		_, err := c.client.Resource(endpointSlices).Namespace(namespace).Patch(ctx, name, types.ApplyPatchType,
			fmt.Appendf(nil, slice, strings.Join(endpoints, ","), name, address.Port), metav1.PatchOptions{FieldManager: "bench"})
		return err
	})
}
