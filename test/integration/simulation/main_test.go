package simulation

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/go-logr/logr"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/klog/v2"

	"github.com/unstale/unstale/cmd/unstale/app"
	"github.com/unstale/unstale/test/framework"
)

const gracePeriod = time.Minute

var raceEnabled bool // set in race_test.go

// cliEnv makes the test binary act as the unstale command.
const cliEnv = "UNSTALE_TEST_CLI"

func TestMain(m *testing.M) {
	if os.Getenv(cliEnv) != "" {
		os.Exit(app.Main(app.BuildInfo{}))
	}

	framework.IgnoreUserCluster()

	// A default handler rate-limits errors with a global timestamp, and would sleep for decades on the fake clock.
	utilruntime.ErrorHandlers = nil
	klog.SetLogger(logr.Discard())
	debug.SetGCPercent(800) // the heap is small, so the default spends much of the time collecting
	m.Run()
}

// skipUnderRace skips a scenario that is long or large, and has no concurrency that the others lack.
func skipUnderRace(t *testing.T) {
	if raceEnabled {
		t.Skip("too slow for the race detector")
	}
}

// forEachSeed runs test once for each seed from 0 to seeds-1, as a subtest with its own server (see withAPIServer). The
// environment variable UNSTALE_SEEDS overrides the number of seeds.
func forEachSeed(t *testing.T, seeds int, test func(server *apiServer, seed int, rng *rand.Rand)) {
	framework.SkipIfShort(t, "long randomized test")
	if raceEnabled {
		seeds = 2
	}
	if n, err := strconv.Atoi(os.Getenv("UNSTALE_SEEDS")); err == nil {
		seeds = n
	}
	for seed := range seeds {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(seed), 0))
			withAPIServer(t, func(server *apiServer) { test(server, seed, rng) })
		})
	}
}

func randomDuration(rng *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(limit)))
}

func pick[T any](rng *rand.Rand, items []T) T { return items[rng.IntN(len(items))] }

// numbered returns the n names prefix-0, prefix-1, and so on.
func numbered(prefix string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprint(prefix, "-", i)
	}
	return names
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// without returns a copy of names that lacks name.
func without(names []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(other string) bool { return other == name })
}
