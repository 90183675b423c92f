package presets

import (
	"context"
	"os"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// Each preset cleans what its product leaves of a gone node, and nothing of a living one.
func TestPresets(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, Living...)
	for _, preset := range config.Presets() {
		if len(preset.Entries)+len(preset.Objects) > 0 { // kernel tables have tests of their own
			t.Run(preset.Name, func(t *testing.T) { testPreset(t, server, preset.Name) })
		}
	}
}

// A scene is a preset's targets, as Enforce has them and with a grace of a minute, and a clock that the test sets.
type scene struct {
	targets  []status.Target
	sweepers []*status.Sweeper
	now      time.Time
}

func newScene(t *testing.T, server *apiserver.Server, preset string) *scene {
	t.Helper()
	c, err := config.Parse([]byte("mode: Enforce\npresets: [" + preset + "]\napiVersion: " + config.APIVersion +
		"\nkind: " + config.Kind))
	if err != nil {
		t.Fatal(err)
	}
	client, err := kubeapi.NewClient(server.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	s := &scene{targets: c.StatusTargets(), now: time.Now()}
	clock := func() time.Time { return s.now }
	nodes := status.NewNodes(client)
	nodes.Now = clock
	for _, target := range s.targets {
		target.GracePeriod = time.Minute
		sweeper := status.NewSweeper(target, client, nodes, zap.NewNop())
		sweeper.Now, sweeper.Wait = clock, func(context.Context, time.Duration) error { return nil }
		s.sweepers = append(s.sweepers, sweeper)
	}
	return s
}

func testPreset(t *testing.T, server *apiserver.Server, preset string) {
	server.CreateNodes(t, Gone)
	Apply(t, server, preset)
	s := newScene(t, server, preset)
	before := Text(t, server, s.targets)
	for _, sweeper := range s.sweepers {
		if report := sweeper.Sweep(t.Context()); report.State != status.OK || report.Count(status.Remove) > 0 {
			t.Errorf("%s, while each node lives: %s %s, %d to remove", report.Target, report.State, report.Message,
				report.Count(status.Remove))
		}
	}

	server.DeleteNode(t, Gone)
	removed, stale := map[string]int{}, map[string]int{}
	for range 5 {
		s.now = s.now.Add(20 * time.Second)
		for _, sweeper := range s.sweepers {
			report := sweeper.Sweep(t.Context())
			name := report.Target
			removed[name] += report.Removed()
			stale[name] = 0
			for f := range report.Findings() {
				if f.Key == Gone && f.Verdict == status.Remove {
					stale[name]++
				}
			}
		}
	}

	after := Text(t, server, s.targets)
	left := 0
	for _, target := range s.targets {
		switch {
		case target.Mode == status.Report && (removed[target.Name] > 0 || stale[target.Name] == 0):
			t.Errorf("%s removed %d and reports %d", target.Name, removed[target.Name], stale[target.Name])
		case target.Mode == status.Enforce && removed[target.Name] == 0:
			t.Errorf("%s removed nothing", target.Name)
		case target.Mode == status.Report:
			left++
		}
	}
	if names := Count(after, Gone); (names > 0) != (left > 0) {
		t.Errorf("%d targets only report, and %s still stands in %d places:\n%s", left, Gone, names, after)
	}
	for _, name := range Stays {
		if was, is := Count(before, name), Count(after, name); was != is {
			t.Errorf("%s stood in %d places, and stands in %d:\n%s", name, was, is, after)
		}
	}
}

// What belongs to a node stays when its Node is registered anew, as kubelets do after some upgrades. nfd-gc deletes it
// each time.
func TestObjectsOfANodeThatIsRegisteredAnewStay(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, Living...) // an empty Node list would block all removals
	server.CreateNodes(t, Gone)
	Apply(t, server, "nfd")
	s := newScene(t, server, "nfd")
	before := Count(Text(t, server, s.targets), Gone)
	for range 5 {
		server.DeleteNode(t, Gone)
		for _, exists := range []bool{false, false, false, true} {
			if exists {
				server.CreateNodes(t, Gone)
			}
			for _, sweeper := range s.sweepers {
				sweeper.Sweep(t.Context())
			}
			s.now = s.now.Add(20 * time.Second)
		}
	}
	if after := Count(Text(t, server, s.targets), Gone); after != before || before == 0 {
		t.Errorf("it stood in %d places, and stands in %d", before, after)
	}
}
