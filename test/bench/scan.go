package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	scanNodes   = 5000
	scanCRDs    = 30
	scanObjects = 20_000 // of all CRDs together
	// scanStaleCRDs is the number of CRDs with stale entries. The first object of each has an entry for every live and
	// every deleted Node.
	scanStaleCRDs    = 5
	scanDeletedNodes = 50
	scanVolumes      = 10_000 // local PersistentVolumes, each with a bound claim

	scanTimeGoal   = 10        // seconds
	scanMemoryGoal = 150 << 20 // bytes
	scanRatioGoal  = 1.5       // of the time to the baseline's
)

var scanBenchmark = benchmark{
	name: "scan",
	description: fmt.Sprintf("unstale without arguments, with %d Nodes, %d objects of %d CRDs that have no preset, and %d PersistentVolumes with their claims; baseline: list the same resources",
		scanNodes, scanObjects, scanCRDs, scanVolumes),
	run: measureScan,
}

// measureScan fills a cluster with Nodes, custom resources and volumes, and measures the time, requests and memory of
// unstale without a subcommand. The baseline lists the same resources and discards the items.
func measureScan(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	if err := r.populateScanCluster(ctx, c); err != nil {
		return err
	}

	var runs []measurement
	var baseline samples
	for run := range r.runs + 1 {
		scan, err := r.measureOneScan(ctx, c)
		if err != nil {
			return err
		}
		listTime, err := c.timeScanBaseline(ctx, scan.requests)
		if err != nil {
			return err
		}
		if run > 0 { // run 0 warms up the API server
			runs = append(runs, scan)
			baseline = append(baseline, listTime.Seconds())
		}
	}

	// A metric has only one goal, so the time is recorded twice: with an absolute goal, and with one for the ratio.
	r.addMetric("scan/time", "s", collectSamples(runs, wallSeconds)...).wantAtMost(scanTimeGoal)
	r.addMetric("scan/timeVersusList", "s", collectSamples(runs, wallSeconds)...).
		withBaseline("list each resource once", baseline...).
		wantRatioAtMost(scanRatioGoal)
	r.addMetric("scan/requests", "requests", collectSamples(runs, totalRequests)...)
	r.addMetric("scan/peakMemory", "bytes", collectSamples(runs, memoryBytes)...).wantAtMost(scanMemoryGoal)
	return nil
}

// populateScanCluster creates the Nodes, the CRDs with their objects, and the volumes with their claims.
func (r *runner) populateScanCluster(ctx context.Context, c *cluster) error {
	nodes := nodeNames(r.scaled(scanNodes))
	log.Printf("creating %d Nodes and %d objects", len(nodes), r.scaled(scanObjects))
	if err := c.createNodes(ctx, nodes...); err != nil {
		return err
	}
	objectsPerCRD := r.scaled(scanObjects / scanCRDs)
	err := parallelize(ctx, setupWorkers, scanCRDs, func(ctx context.Context, i int) error {
		return c.createScanObjects(ctx, i, objectsPerCRD, nodes)
	})
	if err != nil {
		return err
	}

	volumes := r.scaled(scanVolumes)
	log.Printf("creating %d PersistentVolumes and their claims", volumes)
	return parallelize(ctx, setupWorkers, volumes, func(ctx context.Context, i int) error {
		return c.createBoundVolume(ctx, fmt.Sprint("data-", i), nodes[i%len(nodes)])
	})
}

// measureOneScan runs unstale without a subcommand. It fails unless the scan reports all stale entries.
func (r *runner) measureOneScan(ctx context.Context, c *cluster) (measurement, error) {
	var out bytes.Buffer
	cmd := newIsolatedCommand(ctx, r.tempDir, r.unstale, "--kubeconfig", c.server.Kubeconfig)
	cmd.Stdout, cmd.Stderr = &out, &out
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return measurement{}, fmt.Errorf("start unstale: %w", err)
	}
	// ru_maxrss would be wrong here: a child inherits the value of its parent, and this command's value is large.
	stopTracking := trackMemory(cmd.Process.Pid, peakRSS, 5*time.Millisecond)
	err := cmd.Wait()
	result := measurement{wall: time.Since(start), memory: stopTracking()}
	if err != nil {
		return measurement{}, fmt.Errorf("run unstale: %w: %s", err, &out)
	}

	want := fmt.Sprintf("%d deleted nodes left %d entries behind", scanDeletedNodes, scanDeletedNodes*scanStaleCRDs)
	if !strings.Contains(out.String(), want) {
		return measurement{}, fmt.Errorf("the scan's output does not contain %q: %s", want, &out)
	}
	result.requests, err = c.readRequests("unstale", start, time.Now())
	return result, err
}

// timeScanBaseline returns the time that it takes to list, one after another, the collections that a scan listed. It
// fails if that scan skipped the PersistentVolumes, which the benchmark is meant to include.
func (c *cluster) timeScanBaseline(ctx context.Context, scan []request) (time.Duration, error) {
	paths := sets.New[string]()
	for _, req := range scan {
		if req.Verb == "list" && req.ResponseStatus.Code == http.StatusOK {
			paths.Insert(req.path())
		}
	}
	if !paths.Has("/api/v1/persistentvolumes") {
		return 0, errors.New("the scan did not list PersistentVolumes")
	}
	start := time.Now()
	for _, path := range sets.List(paths) {
		if err := c.listAndDiscard(ctx, path); err != nil {
			return 0, fmt.Errorf("run the baseline: list %s: %w", path, err)
		}
	}
	return time.Since(start), nil
}

// listAndDiscard reads a collection in pages of kubectl's default size, and decodes only the continue tokens. Like a
// scan, it requests only the metadata of Nodes.
func (c *cluster) listAndDiscard(ctx context.Context, path string) error {
	accept := "application/json"
	if path == nodesPath {
		accept += ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
	}
	for token := ""; ; {
		body, err := c.rest.Get().AbsPath(path).Param("limit", "500").Param("continue", token).SetHeader("Accept", accept).DoRaw(ctx)
		if err != nil {
			return err
		}
		var page struct{ Metadata metav1.ListMeta }
		if err := json.Unmarshal(body, &page); err != nil || page.Metadata.Continue == "" {
			return err
		}
		token = page.Metadata.Continue
	}
}

// Manifests for createBoundVolume, which replaces NAMESPACE, NAME and NODE.
const (
	volumeTemplate = `
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: local
  local: {path: /mnt/disks/NAME}
  claimRef: {namespace: NAMESPACE, name: NAME}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [NODE]}]
`
	claimTemplate = `
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: NAME
  namespace: NAMESPACE
  annotations: {pv.kubernetes.io/bind-completed: "yes", volume.kubernetes.io/selected-node: NODE}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: local
  volumeName: NAME
  resources: {requests: {storage: 10Gi}}
`
)

// createBoundVolume creates a local PersistentVolume on a node, and a PersistentVolumeClaim of the same name that
// refers to it.
func (c *cluster) createBoundVolume(ctx context.Context, name, node string) error {
	volumes := corev1.SchemeGroupVersion.WithResource("persistentvolumes")
	claims := corev1.SchemeGroupVersion.WithResource("persistentvolumeclaims")
	replacer := strings.NewReplacer("NAMESPACE", namespace, "NAME", name, "NODE", node)
	if err := c.createFromYAML(ctx, volumes, replacer.Replace(volumeTemplate)); err != nil {
		return err
	}
	return c.createFromYAML(ctx, claims, replacer.Replace(claimTemplate))
}

// createScanObjects installs the CRD with the given index and creates the given number of objects, each of which refers
// to a node. If crdIndex is below scanStaleCRDs, the first object also gets a map of live and stale entries.
func (c *cluster) createScanObjects(ctx context.Context, crdIndex, count int, nodes []string) error {
	crd := apiserver.CRD{Group: fmt.Sprintf("scan-%d.example.com", crdIndex), ClusterScoped: true}
	if err := c.installCRD(ctx, crd.YAML(), crd.GVR()); err != nil {
		return err
	}

	client := c.client.Resource(crd.GVR())
	for i := range count {
		name := fmt.Sprint("object-", i)
		widget := &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": crd.Group + "/v1",
			"kind":       "Widget",
			"metadata":   map[string]any{"name": name},
		}}
		object, err := client.Create(ctx, widget, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("create %s: %w", name, err)
		}

		status := map[string]any{
			"phase":      "Ready",
			"node":       nodes[i%len(nodes)],
			"conditions": []any{map[string]any{"type": "Ready", "status": "True"}},
		}
		if i == 0 && crdIndex < scanStaleCRDs {
			status["nodes"] = newScanEntries(nodes)
		}
		object.Object["status"] = status
		if _, err := client.UpdateStatus(ctx, object, metav1.UpdateOptions{}); err != nil {
			return fmt.Errorf("update the status of %s: %w", name, err)
		}
	}
	return nil
}

// newScanEntries returns one entry per node, plus stale entries for deleted nodes.
func newScanEntries(nodes []string) map[string]any {
	entries := map[string]any{}
	for _, node := range nodes {
		entries[node] = map[string]any{"ready": true}
	}
	for i := range scanDeletedNodes {
		entries[fmt.Sprintf("gone-%d.example.com", i)] = map[string]any{"ready": true}
	}
	return entries
}
