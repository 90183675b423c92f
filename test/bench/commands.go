package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/v1alpha1"
)

// commandsGracePeriod is the shortest that a configuration allows. It does not count toward the time of a sweep.
const commandsGracePeriod = time.Second

var commandsBenchmark = benchmark{
	name: "commands",
	description: "each command of the CLI, with 3 resources of 10 Nodes, with 500 resources of 900 Nodes, and with 50,000 stale " +
		"entries in one resource; baselines: list the Nodes and the resources, or a GET-and-PATCH loop; slow",
	slow: true,
	run: func(ctx context.Context, r *runner) (err error) {
		for _, shape := range []commandsShape{
			{name: "commands/small", nodes: 10, resources: 3, stale: 1, memoryGoal: 300e6},
			{name: "commands/large", nodes: r.scaled(900), resources: r.scaled(500), stale: 1, memoryGoal: 300e6},
			{name: "commands/backlog", nodes: 10, resources: 1, stale: r.scaled(50_000), memoryGoal: 400e6},
		} {
			err = errors.Join(err, shape.measure(ctx, r))
		}
		return err
	},
}

// commandsShape describes a cluster in which each resource has an entry for every live and every stale node.
type commandsShape struct {
	name                    string
	nodes, resources, stale int
	memoryGoal              float64 // bytes
}

// measure runs the commands in the order in which an operator would. The undo at the end of a run prepares the next one.
func (s commandsShape) measure(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	f, stale, err := s.populate(ctx, c)
	if err != nil {
		return err
	}

	const source = "configmap:" + namespace + "/unstale"
	undoFile := filepath.Join(r.tempDir, "undo.jsonl")
	commands := []struct {
		args   []string
		want   string // in the output
		writes bool
	}{
		{args: []string{"init", f.resource.GroupResource().String()}, want: "status.nodes"},
		{args: []string{"validate", source}, want: "is valid"},
		{args: []string{"status"}, want: "SweepReport"},
		{args: []string{"untaint", "--dry-run"}},
		{args: []string{"scan"}, want: stale[0]},
		{args: []string{"why", stale[0]}, want: "is deleted"},
		{args: []string{"plan"}, want: fmt.Sprint("Remove ", s.resources*s.stale)},
		{args: []string{"sweep", "--config", source, "--yes", "--undo-file", undoFile}, want: fmt.Sprint("Removed ", s.resources*s.stale), writes: true},
		{args: []string{"undo", undoFile, "--yes"}, want: " restored", writes: true},
	}
	runs := make([][]measurement, len(commands))
	var listTimes, patchTimes samples
	for run := range r.runs {
		log.Printf("%s: run %d of %d", s.name, run+1, r.runs)
		start := time.Now()
		if err := f.listEverything(ctx); err != nil {
			return err
		}
		listTimes = append(listTimes, time.Since(start).Seconds())
		start = time.Now()
		if err := f.runBaseline(ctx, stale); err != nil {
			return err
		}
		patchTimes = append(patchTimes, time.Since(start).Seconds())
		if err := parallelize(ctx, setupWorkers, s.resources, func(ctx context.Context, i int) error { return f.setKeys(ctx, i, stale, f.entry) }); err != nil {
			return err
		}

		for i, command := range commands {
			m, output, err := r.measureCommand(ctx, slices.Concat(command.args, []string{"--kubeconfig", c.server.Kubeconfig})...)
			if err != nil {
				return err
			}
			if !strings.Contains(output, command.want) {
				return fmt.Errorf("unstale %s: want %q in the output:\n%.2000s", command.args[0], command.want, output)
			}
			if command.args[0] == "sweep" {
				m.wall -= commandsGracePeriod
			}
			runs[i] = append(runs[i], m)
		}
		if err := os.Remove(undoFile); err != nil {
			return err
		}
	}

	for i, command := range commands {
		name := s.name + "/" + command.args[0]
		times := r.addMetric(name+"/time", "s", collectSamples(runs[i], wallSeconds)...)
		if command.writes {
			times.withBaseline("GET and merge PATCH", patchTimes...)
		} else {
			times.withBaseline("list the Nodes and the resources", listTimes...)
		}
		r.addMetric(name+"/peakMemory", "bytes", collectSamples(runs[i], memoryBytes)...).wantAtMost(s.memoryGoal)
	}
	return nil
}

// populate also creates the ConfigMap and the SweepReport by which the CLI finds the agents' target. It returns the stale names.
func (s commandsShape) populate(ctx context.Context, c *cluster) (*resourcesFixture, []string, error) {
	var stale []string
	for i := range s.stale {
		stale = append(stale, fmt.Sprint("gone-", i)) // short, so that all fit into one object
	}
	nodes := nodeNames(s.nodes)
	f := &resourcesFixture{
		cluster: c, resourcesShape: resourcesShape{keys: s.nodes + s.stale}, common: stale, others: nodes,
		resource: schemalessCRD.GVR(), kind: "Widget", entry: 1,
	}
	for i := range s.resources {
		f.objects = append(f.objects, fmt.Sprint("widget-", i))
	}
	config := fmt.Sprintf(`{apiVersion: unstale.dev/v1alpha1, kind: AgentConfiguration, enforce: ["*"], gracePeriod: %s, maxStale: 100%%, entries: [
		{name: widgets, resource: {group: %s, version: v1, resource: widgets}, paths: [{path: status.nodes}], trusted: true}]}`,
		commandsGracePeriod, schemalessCRD.Group)

	log.Printf("creating %d Nodes and %d resources", s.nodes, s.resources)
	err := errors.Join(
		c.installCRD(ctx, schemalessCRD.YAML(), schemalessCRD.GVR()),
		c.createNodes(ctx, nodes...),
		c.createFromYAML(ctx, corev1.SchemeGroupVersion.WithResource("configmaps"),
			fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {namespace: %s, name: unstale}, data: {unstale.yaml: %q}}", namespace, config)),
		c.createFromYAML(ctx, v1alpha1.SweepReports, fmt.Sprintf(
			"{apiVersion: unstale.dev/v1alpha1, kind: SweepReport, metadata: {name: unstale, annotations: {%s: 'configmap:%s/unstale'}}}",
			v1alpha1.ConfigAnnotation, namespace)),
	)
	if err != nil {
		return nil, nil, err
	}
	return f, stale, parallelize(ctx, setupWorkers, s.resources, f.createObject)
}

// listEverything fetches what `kubectl get nodes,widgets -o json` does, without decoding it.
func (f *resourcesFixture) listEverything(ctx context.Context) error {
	_, nodesErr := f.rest.Get().AbsPath(nodesPath).DoRaw(ctx)
	_, err := f.rest.Get().AbsPath(path.Dir(f.objectPath(0))).DoRaw(ctx)
	return errors.Join(nodesErr, err)
}

// measureCommand runs unstale, and returns its time, its peak memory and its standard output.
func (r *runner) measureCommand(ctx context.Context, args ...string) (measurement, string, error) {
	var stdout, stderr bytes.Buffer
	cmd := newIsolatedCommand(ctx, r.tempDir, r.unstale, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return measurement{}, "", fmt.Errorf("start unstale: %w", err)
	}
	// ru_maxrss would be wrong here: a child inherits the value of its parent, and this command's value is large.
	stopTracking := trackMemory(cmd.Process.Pid, peakRSS, 5*time.Millisecond)
	err := cmd.Wait()
	result := measurement{wall: time.Since(start), memory: stopTracking()}
	if err != nil {
		return measurement{}, "", fmt.Errorf("run unstale %q: %w: %.2000s", args, err, &stderr)
	}
	return result, stdout.String(), nil
}
