package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework"
)

const (
	backendsSlices      = 500
	backendsPerSlice    = 100 // the default maximum of the EndpointSlice controller
	backendsUsedEvery   = 10  // one endpoint in 10 has connections from the agent's node
	backendsConnections = 20  // per such endpoint, which yields 100,000
	backendsGracePeriod = 10 * time.Second
	backendsWindow      = time.Minute
	backendsCPUGoal     = 2 // times the baseline's
)

// A backendsScene describes what happens to the endpoints. A change replaces the oldest endpoint of a slice.
type backendsScene struct {
	prefix  string // of the metric names
	changes int    // per second
	// How many of the oldest and of the newest endpoints of each slice do not serve.
	terminating, unready int
}

var backendsScenes = []backendsScene{
	{prefix: "backends", changes: 50},
	{prefix: "backends/unready", unready: 1},
	// Each slice changes every 10 seconds, so a pod takes 10 seconds to become ready, and 30 to terminate.
	{prefix: "backends/rollout", changes: 50, terminating: 3, unready: 1},
}

func init() {
	benchmarks = append(benchmarks, benchmark{
		name: "backends",
		description: "one agent with 100,000 conntrack entries follows 50,000 endpoints: 50 are replaced per second, " +
			"or 500 stay unready, or 50 are replaced per second by rollouts; baseline: an informer; slow, requires root",
		slow: true,
		run:  measureBackends,
	})
}

func measureBackends(ctx context.Context, r *runner) error {
	for _, scene := range backendsScenes {
		log.Printf("scene %s", scene.prefix)
		if err := scene.measure(ctx, r); err != nil {
			return fmt.Errorf("%s: %w", scene.prefix, err)
		}
	}
	return nil
}

func (scene backendsScene) measure(ctx context.Context, r *runner) (err error) {
	ns, err := framework.NewNetNS()
	if err != nil {
		return fmt.Errorf("%w; run this benchmark as root", err)
	}
	defer ns.Close()
	binary, err := r.buildBaseline(ctx, "informer")
	if err != nil {
		return err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)

	s := &services{cluster: c, scene: scene, ns: ns, endpoints: make([][backendsPerSlice]int, r.scaled(backendsSlices))}
	if err := errors.Join(c.createNodes(ctx, nodeName(0)), ns.Forward(c.server.Config().Host), s.create(ctx)); err != nil {
		return err
	}

	start := time.Now()
	informer, err := r.startDaemon(ctx, "informer", binary, "-kubeconfig", c.server.Kubeconfig)
	if err != nil {
		return err
	}
	defer daemonGroup{informer}.kill()
	var agent daemonGroup
	err = ns.Do(func() (err error) {
		agent, err = r.startAgents(ctx, c, nodeNames(1), map[string]any{
			"enforce": []string{"conntrack", "service-backends"},
			"report":  map[string]any{"name": ""},
			"kernel": map[string]any{
				"gracePeriod": backendsGracePeriod.String(), "stateDir": filepath.Join(r.tempDir, scene.prefix, "state"),
			},
		})
		return err
	})
	if err != nil {
		return err
	}
	defer agent.kill()
	// An agent cannot notice a departure before it has the slices.
	if err := sleep(ctx, backendsGracePeriod); err != nil {
		return err
	}

	startup, err := c.readRequests("unstale", start, time.Now())
	if err != nil {
		return err
	}
	baselineStartup, err := c.readRequests("informer", start, time.Now())
	if err != nil {
		return err
	}
	// Warm up, so that removals are due throughout each run.
	if _, err := s.churn(ctx, backendsGracePeriod); err != nil {
		return err
	}

	window := backendsWindow / time.Duration(r.scale)
	runs, baseline := make([]measurement, r.runs), make([]measurement, r.runs)
	var rates samples
	for run := range r.runs {
		var group errgroup.Group
		log.Printf("run %d of %d", run+1, r.runs)
		group.Go(func() (err error) {
			runs[run], err = c.observeDaemons(ctx, agent, "unstale", window)
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = c.observeDaemons(ctx, daemonGroup{informer}, "informer", window)
			return err
		})
		rate, err := s.churn(ctx, window)
		if err := errors.Join(err, group.Wait()); err != nil {
			return err
		}
		rates = append(rates, rate)
	}

	var missing int
	err = pollUntil(ctx, "the connections of all deleted pods are removed", 2*time.Minute, 2*time.Second, func() (bool, error) {
		var stale int
		stale, missing, err = s.checkConnections()
		return stale == 0, errors.Join(err, agent.checkRunning())
	})
	if err != nil {
		return err
	}

	results := comparison[measurement]{runner: r, prefix: scene.prefix, baselineName: "a client-go informer only", runs: runs, baseline: baseline}
	r.addMetric(scene.prefix+"/changes", "per s", rates...)
	r.addMetric(scene.prefix+"/peakMemory", "bytes", float64(agent.maxPeakRSS())).
		withBaseline(results.baselineName, float64(readMemory(informer.pid(), peakRSS))).wantAtMost(busyMemoryGoal)
	cpu := results.addMetric("cpu", "% of a core", func(m measurement) float64 { return 100 * m.cpu.Seconds() / window.Seconds() })
	if scene.changes > 0 { // otherwise, the informer is idle
		cpu.wantRatioAtMost(backendsCPUGoal)
	}
	results.addMetric("requests", "requests", totalRequests)
	addRequestsByClass(results)
	results.prefix = scene.prefix + "/startup"
	results.runs, results.baseline = []measurement{{requests: startup}}, []measurement{{requests: baselineStartup}}
	addRequestsByClass(results)
	r.addMetric(scene.prefix+"/liveConnectionsRemoved", "connections", float64(missing)).requireAtMost(0)
	return nil
}

// services simulates the EndpointSlices of a cluster, and a node's connections to them. A backend is a number, which
// determines its IP and its pod. The pods do not exist, so each backend that leaves its slice is dead.
type services struct {
	*cluster
	scene     backendsScene
	ns        *framework.NetNS
	endpoints [][backendsPerSlice]int // the backends of each slice
	changes   int                     // number of backends that were replaced
}

func backendIP(backend int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 128 | byte(backend>>16), byte(backend >> 8), byte(backend)})
}

func (s *services) create(ctx context.Context) error {
	log.Printf("creating %d EndpointSlices and their connections", len(s.endpoints))
	// The kernel adds timestamps and counters only to new entries.
	for _, name := range []string{"nf_conntrack_timestamp", "nf_conntrack_acct"} {
		if err := s.ns.Do(func() error { return os.WriteFile("/proc/sys/net/netfilter/"+name, []byte("1"), 0) }); err != nil {
			return err
		}
	}
	return parallelize(ctx, setupWorkers, len(s.endpoints), func(ctx context.Context, slice int) error {
		for i := range backendsPerSlice {
			s.endpoints[slice][i] = slice*backendsPerSlice + i
			if err := s.connect(s.endpoints[slice][i]); err != nil {
				return err
			}
		}
		return s.write(ctx, slice, s.endpoints[slice], slice%backendsPerSlice, true)
	})
}

// churn replaces backends for the given time, and returns how many it replaced per second.
func (s *services) churn(ctx context.Context, duration time.Duration) (float64, error) {
	if s.scene.changes == 0 {
		return 0, sleep(ctx, duration)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(min(setupWorkers, len(s.endpoints)))
	start, count := time.Now(), 0
	for ; time.Since(start) < duration && ctx.Err() == nil; count++ {
		// Take the slices in turn, and vary the position, so that the departures with connections are evenly spread.
		slice := s.changes % len(s.endpoints)
		position := (slice + s.changes/len(s.endpoints)) % backendsPerSlice
		// The new number has the same remainder, so the backend has as many connections as the one that it replaces.
		s.endpoints[slice][position] += len(s.endpoints) * backendsPerSlice
		s.changes++
		backends, oldest := s.endpoints[slice], (position+1)%backendsPerSlice
		group.Go(func() error {
			return errors.Join(s.write(ctx, slice, backends, oldest, false), s.connect(backends[position]))
		})
		time.Sleep(time.Until(start.Add(time.Duration(count+1) * time.Second / time.Duration(s.scene.changes))))
	}
	err := group.Wait()
	return float64(count) / time.Since(start).Seconds(), err
}

// write creates or updates a slice, with the fields that the EndpointSlice controller sets. oldest is the position of
// the backend that is replaced next.
func (s *services) write(ctx context.Context, slice int, backends [backendsPerSlice]int, oldest int, create bool) error {
	service := fmt.Sprintf("web-%d", slice)
	object := &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{Name: service + "-x7k2p", Labels: map[string]string{
			discoveryv1.LabelServiceName: service, discoveryv1.LabelManagedBy: "endpointslice-controller.k8s.io",
		}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: new("http"), Port: new(int32(8080)), Protocol: new(corev1.ProtocolTCP)}},
	}
	for position, backend := range backends {
		older := (position - oldest + backendsPerSlice) % backendsPerSlice // how many backends leave before this one
		terminating := older < s.scene.terminating
		serving := !terminating && older < backendsPerSlice-s.scene.unready
		id := sha256Hex(backend)
		object.Endpoints = append(object.Endpoints, discoveryv1.Endpoint{
			Addresses:  []string{backendIP(backend).String()},
			Conditions: discoveryv1.EndpointConditions{Ready: &serving, Serving: &serving, Terminating: &terminating},
			NodeName:   new(nodeName(1 + backend%1000)),
			Zone:       new("eu-west-1a"),
			TargetRef: &corev1.ObjectReference{
				Kind: "Pod", Namespace: namespace, Name: service + "-7d4b9c6f58-" + id[:5], UID: types.UID(formatUUID(id)),
			},
		})
	}
	body, err := runtime.Encode(protobuf.NewSerializer(nil, nil), object)
	if err != nil {
		return err
	}
	const path = "/apis/discovery.k8s.io/v1/namespaces/" + namespace + "/endpointslices"
	request := s.rest.Put().AbsPath(path, object.Name)
	if create {
		request = s.rest.Post().AbsPath(path)
	}
	_, err = request.Body(body).SetHeader("Content-Type", runtime.ContentTypeProtobuf).
		SetHeader("Accept", runtime.ContentTypeProtobuf).DoRaw(ctx)
	return err
}

// connect adds the conntrack entries of established connections to the backend through a Service, if the node uses
// that backend. netlink.ConntrackCreate can set neither the status nor the NAT.
func (s *services) connect(backend int) error {
	if backend%backendsUsedEvery != 0 {
		return nil
	}
	// From linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_common.h.
	const (
		ctaNATDestination, ctaNATMinIP = 13, 1
		seenReply, assured, confirmed  = 1 << 1, 1 << 2, 1 << 3
	)
	nested := func(kind int) *nl.RtAttr { return nl.NewRtAttr(kind|unix.NLA_F_NESTED, nil) }
	tuple := func(kind int, from, to netip.AddrPort) *nl.RtAttr {
		attr := nested(kind)
		ips := attr.AddRtAttr(nl.CTA_TUPLE_IP|unix.NLA_F_NESTED, nil)
		ips.AddRtAttr(nl.CTA_IP_V4_SRC, from.Addr().AsSlice())
		ips.AddRtAttr(nl.CTA_IP_V4_DST, to.Addr().AsSlice())
		ports := attr.AddRtAttr(nl.CTA_TUPLE_PROTO|unix.NLA_F_NESTED, nil)
		ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{unix.IPPROTO_TCP})
		ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, nl.BEUint16Attr(from.Port()))
		ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, nl.BEUint16Attr(to.Port()))
		return attr
	}
	clientIP := netip.AddrFrom4([4]byte{100, 64 | byte(backend>>16), byte(backend >> 8), byte(backend)})
	service := netip.MustParseAddrPort("10.96.0.80:8080")

	return s.ns.Do(func() error {
		for i := range uint16(backendsConnections) {
			client := netip.AddrPortFrom(clientIP, 40000+i)
			nat, state := nested(ctaNATDestination), nested(nl.CTA_PROTOINFO)
			nat.AddRtAttr(ctaNATMinIP, backendIP(backend).AsSlice())
			state.AddRtAttr(nl.CTA_PROTOINFO_TCP|unix.NLA_F_NESTED, nil).
				AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{nl.TCP_CONNTRACK_ESTABLISHED})

			request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_CREATE|unix.NLM_F_ACK)
			request.Data = []nl.NetlinkRequestData{
				&nl.Nfgenmsg{NfgenFamily: unix.AF_INET},
				tuple(nl.CTA_TUPLE_ORIG, client, service), tuple(nl.CTA_TUPLE_REPLY, service, client), nat, state,
				nl.NewRtAttr(nl.CTA_STATUS, nl.BEUint32Attr(seenReply|assured|confirmed)),
				nl.NewRtAttr(nl.CTA_TIMEOUT, nl.BEUint32Attr(86400)),
			}
			if _, err := request.Execute(unix.NETLINK_NETFILTER, 0); err != nil {
				return fmt.Errorf("create a conntrack entry: %w", err)
			}
		}
		return nil
	})
}

// checkConnections counts the remaining connections to dead backends, and the missing connections to live ones.
func (s *services) checkConnections() (stale, missing int, err error) {
	live := map[netip.Addr]bool{}
	for _, backends := range s.endpoints {
		for _, backend := range backends {
			if backend%backendsUsedEvery == 0 {
				live[backendIP(backend)] = true
			}
		}
	}
	missing = len(live) * backendsConnections
	err = s.ns.Do(func() error {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
		for _, flow := range flows {
			if ip, _ := netip.AddrFromSlice(flow.Reverse.SrcIP); live[ip] {
				missing--
			} else if !ip.IsLoopback() {
				stale++
			}
		}
		return err
	})
	return stale, missing, err
}
