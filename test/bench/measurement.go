package main

import (
	"net/http"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
)

// requestCounts counts API requests by class, such as "LIST nodes". See apiserver.Class.
type requestCounts map[string]int

// sum returns the number of requests for which match returns true.
func (c requestCounts) sum(match func(verb, resource string) bool) int {
	sum := 0
	for class, count := range c {
		verb, resource, _ := strings.Cut(class, " ")
		if match(verb, resource) {
			sum += count
		}
	}
	return sum
}

func (c requestCounts) total() int { return c.sum(func(_, _ string) bool { return true }) }

func isWrite(verb, _ string) bool { return verb != "GET" && verb != "LIST" && verb != "WATCH" }

func isNodeRequest(_, resource string) bool {
	return resource == "nodes" || strings.HasPrefix(resource, "nodes/")
}

// traffic describes the API requests of unstale or of a baseline.
type traffic struct {
	requests      requestCounts
	patches       int   // successful PATCH requests
	responseBytes int64 // of all response bodies
}

// readTraffic returns the traffic since the proxy's last Reset, including requests that are still in flight.
func (p proxy) readTraffic() traffic {
	t := traffic{requests: requestCounts{}}
	for _, req := range p.Requests() {
		t.requests[req.Class]++
		t.responseBytes += req.ResponseBytes
		if req.Method == http.MethodPatch && req.Status == http.StatusOK {
			t.patches++
		}
	}
	return t
}

// since returns the traffic that was added after an earlier reading of the same proxy. Unlike a Reset of the proxy,
// this counts the bytes that arrive on watches that were already open.
func (t traffic) since(earlier traffic) traffic {
	diff := traffic{
		requests:      requestCounts{},
		patches:       t.patches - earlier.patches,
		responseBytes: t.responseBytes - earlier.responseBytes,
	}
	for class, count := range t.requests {
		if added := count - earlier.requests[class]; added > 0 {
			diff.requests[class] = added
		}
	}
	return diff
}

// measurement is the cost of one run of unstale or of a baseline.
type measurement struct {
	usage
	traffic
}

// Accessors for collectSamples and comparison.addMetric.

func wallSeconds(m measurement) float64       { return m.wall.Seconds() }
func cpuSeconds(m measurement) float64        { return m.cpu.Seconds() }
func cpuMillis(m measurement) float64         { return toMillis(m.cpu) }
func memoryBytes(m measurement) float64       { return float64(m.memory) }
func receivedBytes(m measurement) float64     { return float64(m.responseBytes) }
func totalRequests(m measurement) float64     { return float64(m.requests.total()) }
func writeRequests(m measurement) float64     { return float64(m.requests.sum(isWrite)) }
func nodeRequests(m measurement) float64      { return float64(m.requests.sum(isNodeRequest)) }
func successfulPatches(m measurement) float64 { return float64(m.patches) }

// hasMemory reports whether memory was measured in all runs, which requires Linux.
func hasMemory(runs ...[]measurement) bool {
	for _, m := range slices.Concat(runs...) {
		if m.memory == 0 {
			return false
		}
	}
	return true
}

// comparison derives metrics from the runs of unstale and of a baseline.
type comparison[T any] struct {
	runner         *runner
	prefix         string // of the metric names
	baselineName   string
	runs, baseline []T
}

// addMetric records a metric with one sample per run, for both unstale and the baseline. value extracts the sample.
func (c comparison[T]) addMetric(name, unit string, value func(T) float64) *metric {
	values := collectSamples(c.runs, value)
	baselineValues := collectSamples(c.baseline, value)
	return c.runner.addMetric(c.prefix+"/"+name, unit, values...).withBaseline(c.baselineName, baselineValues...)
}

// addRequestsByClass records one metric for each class of request that occurs in any run.
func addRequestsByClass(c comparison[measurement]) {
	classes := sets.New[string]()
	for _, m := range slices.Concat(c.runs, c.baseline) {
		classes = classes.Union(sets.KeySet(m.requests))
	}
	for _, class := range sets.List(classes) {
		c.addMetric("requests/"+class, "requests", func(m measurement) float64 { return float64(m.requests[class]) })
	}
}
