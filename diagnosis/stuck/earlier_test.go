package stuck

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/test/framework"
)

// TestPodsOfEarlierNodes verifies that healthy clusters report nothing, whatever their network plugin does with podCIDRs.
func TestPodsOfEarlierNodes(t *testing.T) {
	// A node is "PODCIDRS: POD POD", and has the address 172.16.0.1. A pod is an IP with options after commas, of which
	// "old" means that it started before its Node was created, and "moved" that it has another hostIP.
	healthy := func(nodes ...string) []string {
		return append(nodes, "10.244.0.0/24: 10.244.0.5", "10.244.1.0/24: 10.244.1.5")
	}
	for name, tc := range map[string]struct {
		nodes []string
		want  string
	}{
		"registered again":       {healthy("10.244.3.0/24: 10.244.2.7,old,ns=db"), "10.244.2.7"},
		"old and new pods":       {healthy("10.244.3.0/24: 10.244.2.7 10.244.3.2"), "10.244.2.7"},
		"range was given away":   {healthy("10.244.3.0/24: 10.244.1.7,old"), "10.244.1.7"},
		"most Nodes are new":     {[]string{"10.244.3.0/24: 10.244.1.7 10.244.3.2", "10.244.4.0/24: 10.244.2.7 10.244.4.2"}, "10.244.1.7 10.244.2.7"},
		"another machine":        {healthy(": 10.0.0.7,moved,old"), "10.0.0.7"},
		"not taken over":         {healthy(": 10.0.0.7,moved 172.16.0.1,host"), "10.0.0.7"},
		"IPv6":                   {[]string{"fd00:0:0:1::/64: fd00:0:0:1::5", "fd00:0:0:3::/64: fd00:0:0:3::5 fd00:0:0:2::7"}, "fd00:0:0:2::7"},
		"older than the Node":    {nodes: healthy("10.244.3.0/24: 10.244.3.7,old")},
		"finished":               {nodes: healthy("10.244.3.0/24: 10.244.2.7,old,moved,done")},
		"hostNetwork":            {nodes: healthy("10.244.3.0/24: 10.244.2.7,old,moved,host")},
		"no podCIDR yet":         {nodes: healthy(": 10.244.2.7,old")},
		"dual stack":             {nodes: healthy("fd00::/64,10.244.3.0/24: 10.244.3.7,old fd00::7,old", "10.244.4.0/24: fd00:1::7,old")},
		"virtual kubelet":        {nodes: healthy(": 10.0.0.7,moved 10.0.0.8,moved")},
		"virtual cluster":        {nodes: []string{": 10.0.0.7,moved,old", ": 10.0.0.8,moved,old"}},
		"AWS VPC CNI":            {nodes: []string{"10.244.0.0/24: 172.31.4.9,old", "10.244.1.0/24: 172.31.7.3,old"}},
		"Calico, one lucky Node": {nodes: []string{"10.244.0.0/24: 10.244.0.70 10.244.93.2,old"}},
		"Cilium, other order":    {nodes: healthy("10.244.2.0/24: 10.244.4.5", "10.244.4.0/24: 10.244.2.5", "10.244.3.0/24: 10.244.3.5")},
		"Cilium, most Nodes new": {nodes: healthy("10.244.7.0/24: 10.244.2.5,old", "10.244.8.0/24: 10.244.3.5,old", "10.244.9.0/24: 10.244.4.5,old")},
		"pool of a namespace":    {nodes: healthy("10.244.3.0/24: 10.244.3.2 10.244.200.7,ns=db")},
		"distant pool":           {nodes: healthy("10.244.3.0/24: 10.244.3.2 10.9.0.7,old")},
		"pool across Nodes":      {nodes: healthy("10.244.3.0/24: 10.244.3.2 10.244.200.7,old", "10.244.4.0/24: 10.244.4.2 10.244.200.8")},
	} {
		t.Run(name, func(t *testing.T) {
			created := time.Now()
			c := cluster{nodes: map[string]*node{}, pods: map[string][]*pod{}}
			for _, text := range tc.nodes {
				cidrs, pods, _ := strings.Cut(text, ": ")
				n := &node{Name: text, Created: created, addresses: []netip.Addr{netip.MustParseAddr("172.16.0.1")}}
				c.nodes[text] = n
				for cidr := range strings.FieldsSeq(strings.ReplaceAll(cidrs, ",", " ")) {
					n.podCIDRs = append(n.podCIDRs, netip.MustParsePrefix(cidr))
				}
				for options := range strings.FieldsSeq(pods) {
					ip, _, _ := strings.Cut(options, ",")
					p := &pod{node: text, ip: netip.MustParseAddr(ip), hostIP: n.addresses[0], started: created}
					_, p.namespace, _ = strings.Cut(options, "ns=")
					p.hostNetwork = strings.Contains(options, "host")
					if strings.Contains(options, "old") {
						p.started = created.Add(-time.Hour)
					}
					if strings.Contains(options, "moved") {
						p.hostIP = p.hostIP.Next()
					}
					if strings.Contains(options, "done") {
						p.phase = corev1.PodSucceeded
					}
					c.pods[text] = append(c.pods[text], p)
				}
			}

			var got []string
			for p := range c.podsOfEarlierNodes() {
				got = append(got, p.ip.String())
			}
			slices.Sort(got)
			framework.Equal(t, strings.Join(got, " "), tc.want)
		})
	}
}

func TestOlderPods(t *testing.T) {
	created := time.Now()
	before, after := created.Add(-time.Minute), created.Add(time.Minute)
	for name, tc := range map[string]struct {
		pod  pod
		want bool
	}{
		"older":                        {pod{created: before, scheduled: before, started: before}, true},
		"of a DaemonSet":               {pod{created: before, started: before, perNode: true}, true},
		"waited for an autoscaler":     {pod: pod{created: before, scheduled: after, started: after}},
		"waited, and a slow clock":     {pod: pod{created: before, scheduled: after, started: before}},
		"newer, and a slow clock":      {pod: pod{created: after, started: before}},
		"bound before the Node exists": {pod: pod{created: before}},
		"mirror":                       {pod: pod{created: before, started: before, mirror: true}},
		"owned by the Node":            {pod: pod{created: before, started: before, controller: nodeKind}},
		"hostNetwork":                  {pod: pod{created: before, started: before, hostNetwork: true}},
		"finished":                     {pod: pod{created: before, started: before, phase: corev1.PodFailed}},
	} {
		tc.pod.node = "n"
		c := cluster{nodes: map[string]*node{"n": {Created: created}}, pods: map[string][]*pod{"n": {&tc.pod}}}
		if c.markOlderPods(); (len(c.nodes["n"].OlderPods) > 0) != tc.want {
			t.Errorf("%s: got %v", name, c.nodes["n"].OlderPods)
		}
	}
}
