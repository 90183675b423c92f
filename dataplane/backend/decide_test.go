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
	type counts [][3]uint64 // the client's packets, the backend's, and the client's bytes
	const wait, remove = "Wait GracePeriodActive", "Remove BackendUnresponsive"
	dead := counts{{7, 5, 700}, {8, 5, 800}, {8, 5, 800}}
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
		"dead":                   {dead, hanging, withdrawn, 0, remove},
		"may still answer":       {dead[:2], hanging, withdrawn, 0, wait},
		"a long grace period":    {dead, hanging, withdrawn, 21 * time.Second, wait},
		"keeps sending":          {counts{{7, 0, 700}, {8, 0, 800}, {9, 0, 900}}, hanging, withdrawn, 0, remove},
		"has not sent again":     {counts{{7, 0, 700}, {7, 0, 700}, {7, 0, 700}, {7, 0, 700}}, hanging, withdrawn, 0, wait},
		"sent one byte again":    {counts{{7, 0, 700}, {8, 0, 733}, {8, 0, 733}}, hanging, withdrawn, 0, remove},
		"window updates":         {counts{{7, 0, 700}, {8, 0, 732}, {9, 0, 764}, {9, 0, 764}}, hanging, withdrawn, 0, wait},
		"one without timestamps": {counts{{7, 0, 700}, {8, 0, 720}, {8, 0, 720}}, hanging, withdrawn, 0, wait},
		"answers at once":        {counts{{7, 0, 700}, {8, 1, 800}, {8, 1, 800}}, hanging, withdrawn, 0, wait},
		"answers late":           {counts{{7, 0, 700}, {8, 0, 800}, {8, 1, 800}}, hanging, withdrawn, 0, wait},
		"counters were zeroed":   {counts{{7, 0, 700}, {8, 0, 800}, {1, 0, 100}}, hanging, withdrawn, 0, wait},

		"all is acknowledged": {dead, dataplane.Connection{}, withdrawn, 0, "Keep IPInUse"},
		"no counters":         {nil, hanging, withdrawn, 0, "Keep TrafficUnknown"},
		"in a flowtable":      {dead, dataplane.Connection{Bypassed: true}, withdrawn, 0, "Keep TrafficUnknown"},
		"was in a flowtable":  {dead, dataplane.Connection{Bypassed: true, Unacknowledged: true}, withdrawn, 0, "Keep TrafficUnknown"},
		"the backend serves":  {dead, hanging, verdict.Keep.Because(verdict.IPInUse, ""), 0, "Keep IPInUse"},
		"the only backend":    {dead, hanging, alone, 0, "Keep NoOtherBackend"},
	} {
		var s silence
		now := time.Now()
		for _, read := range test.reads {
			packets := dataplane.PacketCounts{Client: read[0], Server: read[1], ClientBytes: read[2]}
			now = now.Add(10 * time.Second)
			s, test.connection.Packets = s.extend(packets, now), &packets
		}
		d := decideSilence(&test.connection, s, test.backend, now, test.gracePeriod)
		if string(d.Verdict)+" "+string(d.Reason) != test.want {
			t.Errorf("%s: got %+v, want %s", name, d, test.want)
		}
	}
}
