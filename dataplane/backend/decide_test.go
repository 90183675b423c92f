package backend

import (
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
)

func TestDecideBackend(t *testing.T) {
	ports := []Port{{protocolTCP, 80}, {protocolTCP, 443}, {17, 53}}
	withdrawn := listing{service: "shop/web", ports: ports, replaceable: true}
	alone := listing{service: "shop/primary", ports: ports}
	serving := listing{service: "shop/all", ports: ports, serving: true, replaceable: true}
	otherPort := func(l listing) listing {
		l.ports = []Port{{protocolTCP, 9100}}
		return l
	}
	for name, test := range map[string]struct {
		port     uint16
		listings []listing
		want     string
	}{
		"withdrawn":                       {443, []listing{withdrawn}, "Remove BackendUnresponsive"},
		"in no Service":                   {80, nil, "Keep IPInUse"},
		"on another port":                 {81, []listing{withdrawn}, "Keep IPInUse"},
		"withdrawn only for UDP":          {53, []listing{withdrawn}, "Keep IPInUse"},
		"serves in another Service":       {80, []listing{withdrawn, alone, serving}, "Keep IPInUse"},
		"serves on another port":          {80, []listing{withdrawn, otherPort(serving)}, "Remove BackendUnresponsive"},
		"the only backend":                {80, []listing{alone}, "Keep NoOtherBackend"},
		"the only one of another Service": {80, []listing{alone, withdrawn}, "Keep NoOtherBackend"},
		"the only one on another port":    {80, []listing{otherPort(alone), withdrawn}, "Remove BackendUnresponsive"},
	} {
		if d := decideBackend(test.port, test.listings); string(d.Verdict)+" "+string(d.Reason) != test.want {
			t.Errorf("%s: got %+v, want %s", name, d, test.want)
		}
	}
}

// TestDecideSilence takes the counters of reads that are ten seconds apart.
func TestDecideSilence(t *testing.T) {
	type counts = []dataplane.PacketCounts
	const wait, remove = "Wait GracePeriodActive", "Remove BackendUnresponsive"
	dead := counts{{Client: 7, Server: 5}, {Client: 8, Server: 5}, {Client: 8, Server: 5}}
	hanging := dataplane.Connection{Unacknowledged: true}
	withdrawn := verdict.Remove.Because(verdict.BackendUnresponsive, "")
	alone := verdict.Keep.Because(verdict.NoOtherBackend, "")
	for name, test := range map[string]struct {
		reads       counts
		connection  dataplane.Connection
		backend     verdict.Decision
		gracePeriod time.Duration
		want        string
	}{
		"dead":                 {dead, hanging, withdrawn, 0, remove},
		"may still answer":     {dead[:2], hanging, withdrawn, 0, wait},
		"a long grace period":  {dead, hanging, withdrawn, 21 * time.Second, wait},
		"keeps sending":        {counts{{Client: 7}, {Client: 8}, {Client: 9}}, hanging, withdrawn, 0, remove},
		"has not sent again":   {counts{{Client: 7}, {Client: 7}, {Client: 7}, {Client: 7}}, hanging, withdrawn, 0, wait},
		"answers at once":      {counts{{Client: 7}, {Client: 8, Server: 1}, {Client: 8, Server: 1}}, hanging, withdrawn, 0, wait},
		"answers late":         {counts{{Client: 7}, {Client: 8}, {Client: 8, Server: 1}}, hanging, withdrawn, 0, wait},
		"counters were zeroed": {counts{{Client: 7}, {Client: 8}, {Client: 1}}, hanging, withdrawn, 0, wait},

		"all is acknowledged": {dead, dataplane.Connection{}, withdrawn, 0, "Keep IPInUse"},
		"no counters":         {nil, hanging, withdrawn, 0, "Keep TrafficUnknown"},
		"in a flowtable":      {dead, dataplane.Connection{Bypassed: true}, withdrawn, 0, "Keep TrafficUnknown"},
		"was in a flowtable":  {dead, dataplane.Connection{Bypassed: true, Unacknowledged: true}, withdrawn, 0, "Keep TrafficUnknown"},
		"the backend serves":  {dead, hanging, verdict.Keep.Because(verdict.IPInUse, ""), 0, "Keep IPInUse"},
		"the only backend":    {dead, hanging, alone, 0, "Keep NoOtherBackend"},
	} {
		var s silence
		now := time.Now()
		for _, packets := range test.reads {
			now = now.Add(10 * time.Second)
			s, test.connection.Packets = s.extend(packets, now), &packets
		}
		d := decideSilence(&test.connection, s, test.backend, now, test.gracePeriod)
		if string(d.Verdict)+" "+string(d.Reason) != test.want {
			t.Errorf("%s: got %+v, want %s", name, d, test.want)
		}
	}
}
