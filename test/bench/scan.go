package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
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
		listTime, err := c.timeScanBaseline(ctx)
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
	if hasMemory(runs) {
		r.addMetric("scan/peakMemory", "bytes", collectSamples(runs, memoryBytes)...).wantAtMost(scanMemoryGoal)
	}
	return nil
}

// populateScanCluster creates the Nodes, the CRDs with their objects, and the volumes with their claims.
func (r *runner) populateScanCluster(ctx context.Context, c *cluster) error {
	nodes := nodeNames(r.scaled(scanNodes))
	r.logf("creating %d Nodes and %d objects", len(nodes), r.scaled(scanObjects))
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
	r.logf("creating %d PersistentVolumes and their claims", volumes)
	return parallelize(ctx, setupWorkers, volumes, func(ctx context.Context, i int) error {
		return c.createBoundVolume(ctx, fmt.Sprint("data-", i), nodes[i%len(nodes)])
	})
}

// measureOneScan runs unstale without a subcommand, and returns its resource usage and API traffic. It fails unless the
// scan reports all stale entries.
func (r *runner) measureOneScan(ctx context.Context, c *cluster) (measurement, error) {
	c.unstaleProxy.Reset()
	used, out, err := r.runUnstale(ctx, "--kubeconfig", c.unstaleProxy.kubeconfig)
	if err != nil {
		return measurement{}, err
	}
	want := fmt.Sprintf("%d deleted nodes left %d entries behind", scanDeletedNodes, scanDeletedNodes*scanStaleCRDs)
	if !strings.Contains(string(out), want) {
		return measurement{}, fmt.Errorf("the scan's output does not contain %q: %s", want, out)
	}
	return measurement{usage: used, traffic: c.unstaleProxy.readTraffic()}, nil
}

// timeScanBaseline returns the time that it takes to list, one after another, the collections that the most recent scan
// listed. It fails if that scan skipped the PersistentVolumes, which the benchmark is meant to include.
func (c *cluster) timeScanBaseline(ctx context.Context) (time.Duration, error) {
	paths := c.unstaleProxy.listedPaths()
	if !paths.Has("/api/v1/persistentvolumes") {
		return 0, errors.New("the scan did not list PersistentVolumes")
	}
	start := time.Now()
	for _, path := range sets.List(paths) {
		if err := c.baselineProxy.listAndDiscard(ctx, path); err != nil {
			return 0, fmt.Errorf("run the baseline: list %s: %w", path, err)
		}
	}
	return time.Since(start), nil
}

// listedPaths returns the URL paths of the collections that were listed since the proxy's last Reset.
func (p proxy) listedPaths() sets.Set[string] {
	paths := sets.New[string]()
	for _, req := range p.Requests() {
		if strings.HasPrefix(req.Class, "LIST ") && req.Status == http.StatusOK {
			paths.Insert(req.Path)
		}
	}
	return paths
}

// listAndDiscard reads the collection at a URL path in pages of kubectl's default size, and discards the items.
func (p proxy) listAndDiscard(ctx context.Context, path string) error {
	query := url.Values{"limit": {"500"}}
	for {
		continueToken, err := p.readPage(ctx, path, query)
		if err != nil || continueToken == "" {
			return err
		}
		query.Set("continue", continueToken)
	}
}

// readPage reads one page of a collection and decodes only its continue token, which is empty on the last page. Like a
// scan, it requests only the metadata of Nodes.
func (p proxy) readPage(ctx context.Context, path string, query url.Values) (continueToken string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.Config().Host+path+"?"+query.Encode(), nil)
	if err != nil {
		return "", err
	}
	if path == "/api/v1/nodes" {
		req.Header.Set("Accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1")
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}

	var page struct {
		Metadata metav1.ListMeta `json:"metadata"`
	}
	decodeErr := json.NewDecoder(resp.Body).Decode(&page)
	closeErr := resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("unexpected status %s", resp.Status)
	}
	return page.Metadata.Continue, errors.Join(decodeErr, closeErr)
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
