package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// scanStaleCRDs is the number of CRDs with stale entries. The first object of each has an entry for every live and
	// every deleted Node, and for scanUnknownNode, which only discovery can find.
	scanStaleCRDs    = 5
	scanDeletedNodes = 50 // each also has pods
	scanUnknownNode  = "ip-10-999-999.eu-west-1.compute.internal"
	// scanListWorkers is the concurrency of the baseline. It must be at least that of the scan.
	scanListWorkers = 32

	scanMemoryGoal = 150e6 // bytes
	scanRatioGoal  = 1.65  // of the time to the baseline's
)

var scanBenchmark = benchmark{
	name: "scan",
	description: "unstale without arguments, with 5,000 Nodes, 50,000 pods, 20,000 objects of 30 CRDs, 20,000 ConfigMaps " +
		"and 10,000 volumes; baseline: list the same resources in parallel",
	run: func(ctx context.Context, r *runner) error {
		return scanCluster{
			name: "scan", nodes: r.scaled(5000), pods: r.scaled(50_000), volumes: r.scaled(10_000), crds: 30, objects: r.scaled(20_000),
			configMaps: r.scaled(20_000),
		}.measure(ctx, r)
	},
}

var scanRemoteBenchmark = benchmark{
	name:        "scan-remote",
	description: "unstale without arguments, with 600 CRDs and 80 ms per request; baseline: list the same resources in parallel",
	run: func(ctx context.Context, r *runner) error {
		crds := max(r.scaled(600), scanStaleCRDs)
		return scanCluster{name: "scan-remote", nodes: 100, pods: 300, crds: crds, objects: crds, delay: 80 * time.Millisecond}.measure(ctx, r)
	},
}

// scanCluster describes a cluster to scan. No preset covers its CRDs, and each volume is local and has a bound claim.
type scanCluster struct {
	name                                string
	nodes, pods, volumes, crds, objects int
	configMaps                          int
	delay                               time.Duration // added to each request
}

func (s scanCluster) measure(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	if err := s.populate(ctx, c); err != nil {
		return err
	}
	proxy, err := apiserver.NewProxy(c.server.Config())
	if err != nil {
		return err
	}
	defer proxy.Close()

	// The first scan warms up the API server, and shows what the baseline must list: each resource once, with the scan's
	// page size and encoding, and only the metadata if the scan needs no more.
	log.Print("scanning")
	lists := map[string]*http.Request{}
	proxy.SetFault(func(req *http.Request) *apiserver.Fault {
		known := lists[req.URL.Path]
		if strings.HasPrefix(apiserver.Class(req), "LIST ") && (known == nil || strings.Contains(known.Header.Get("Accept"), "Metadata")) {
			lists[req.URL.Path] = req
		}
		return nil
	})
	if _, err := r.measureOneScan(ctx, c, proxy.Config().Host); err != nil {
		return err
	}
	if lists["/api/v1/persistentvolumes"] == nil || lists["/api/v1/configmaps"] == nil || len(lists) < s.crds {
		return fmt.Errorf("the scan listed only %v", slices.Sorted(maps.Keys(lists)))
	}

	config := c.server.Config()
	if s.delay > 0 {
		config = proxy.Config()
		proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Before: func(*http.Request) { time.Sleep(s.delay) }}))
	}
	var runs []measurement
	var baseline samples
	for range r.runs {
		if err := c.collectGarbage(ctx); err != nil {
			return err
		}
		scan, err := r.measureOneScan(ctx, c, config.Host)
		if err := errors.Join(err, c.collectGarbage(ctx)); err != nil {
			return err
		}
		start := time.Now()
		if err := listInParallel(ctx, config, lists); err != nil {
			return fmt.Errorf("run the baseline: %w", err)
		}
		runs, baseline = append(runs, scan), append(baseline, time.Since(start).Seconds())
	}

	r.addMetric(s.name+"/time", "s", collectSamples(runs, wallSeconds)...).
		withBaseline(fmt.Sprintf("list %d resources, %d at a time", len(lists), scanListWorkers), baseline...).
		wantRatioAtMost(scanRatioGoal)
	r.addMetric(s.name+"/requests", "requests", collectSamples(runs, totalRequests)...)
	r.addMetric(s.name+"/peakMemory", "bytes", collectSamples(runs, memoryBytes)...).wantAtMost(scanMemoryGoal)
	return nil
}

// collectGarbage runs the API server's garbage collector. A cycle takes it seconds, and would otherwise be charged to whichever
// side happens to run when the other has filled the heap.
func (c *cluster) collectGarbage(ctx context.Context) error {
	_, err := c.rest.Get().AbsPath("/debug/pprof/heap").Param("gc", "1").DoRaw(ctx)
	return err
}

func (s scanCluster) populate(ctx context.Context, c *cluster) error {
	names := nodeNames(s.nodes + scanDeletedNodes)
	live := names[:s.nodes]
	log.Printf("creating %d Nodes, %d CRDs and %d objects", s.nodes, s.crds, s.objects)
	crd := func(i int) apiserver.CRD {
		return apiserver.CRD{Group: fmt.Sprintf("scan-%d.example.com", i), ClusterScoped: true}
	}
	// The CRDs come first, because the API server delays the creation of objects in the first seconds of a CRD.
	err := parallelize(ctx, setupWorkers, s.crds, func(ctx context.Context, i int) error {
		return c.installCRD(ctx, crd(i).YAML(), crd(i).GVR())
	})
	if err != nil {
		return err
	}
	if err := c.createNodes(ctx, live...); err != nil {
		return err
	}
	err = parallelize(ctx, setupWorkers, s.objects, func(ctx context.Context, i int) error {
		status := map[string]any{
			"phase":      "Ready",
			"node":       live[i%len(live)],
			"conditions": []any{map[string]any{"type": "Ready", "status": "True"}},
		}
		if i < scanStaleCRDs {
			entries := map[string]any{scanUnknownNode: map[string]any{"ready": true}}
			for _, name := range names {
				entries[name] = map[string]any{"ready": true}
			}
			status["nodes"] = entries
		}
		return c.createWidget(ctx, crd(i%s.crds), fmt.Sprint("object-", i), status)
	})
	if err != nil {
		return err
	}

	log.Printf("creating %d ConfigMaps", s.configMaps)
	err = parallelize(ctx, setupWorkers, s.configMaps, func(ctx context.Context, i int) error {
		labels := "app.kubernetes.io/name: web"
		if i < len(live) { // one product has a ConfigMap for each Node
			labels += ", node: " + live[i]
		}
		manifest := fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {namespace: %s, name: config-%d, labels: {%s}}, data: {config: %s}}",
			namespace, i, labels, strings.Repeat("x", 1000))
		return c.createFromYAML(ctx, corev1.SchemeGroupVersion.WithResource("configmaps"), manifest)
	})
	if err != nil {
		return err
	}

	log.Printf("creating %d PersistentVolumes and their claims", s.volumes)
	err = parallelize(ctx, setupWorkers, s.volumes, func(ctx context.Context, i int) error {
		return c.createBoundVolume(ctx, fmt.Sprint("data-", i), live[i%len(live)])
	})
	if err != nil {
		return err
	}
	log.Printf("creating %d pods", s.pods)
	return c.createPods(ctx, max(s.pods, len(names)), names)
}

// measureOneScan runs unstale without a subcommand. It fails unless the scan finds exactly what populate has planted.
func (r *runner) measureOneScan(ctx context.Context, c *cluster, host string) (measurement, error) {
	start := time.Now()
	result, stdout, err := r.measureCommand(ctx, "--kubeconfig", c.server.Kubeconfig, "--server", host, "-o", "json")
	if err != nil {
		return measurement{}, err
	}

	var found struct {
		Nodes         []struct{ Pods, Mentions []any }
		PossiblyStale []struct{ Names []string }
		NotChecked    []any
	}
	if err := json.Unmarshal([]byte(stdout), &found); err != nil {
		return measurement{}, fmt.Errorf("decode the scan's output: %w", err)
	}
	ok := len(found.Nodes) == scanDeletedNodes && len(found.PossiblyStale) == scanStaleCRDs && len(found.NotChecked) == 0
	for _, node := range found.Nodes {
		ok = ok && len(node.Pods) > 0 && len(node.Mentions) == scanStaleCRDs
	}
	for _, guess := range found.PossiblyStale {
		ok = ok && slices.Contains(guess.Names, scanUnknownNode)
	}
	if !ok {
		return measurement{}, fmt.Errorf("want %d nodes with pods, and %d stale locations; got %d and %d, and not checked: %v\n%.2000s",
			scanDeletedNodes, scanStaleCRDs, len(found.Nodes), len(found.PossiblyStale), found.NotChecked, stdout)
	}
	result.requests, err = c.readRequests("unstale", start, time.Now())
	return result, err
}

// listInParallel repeats list requests, without their selectors, and follows them to the last page. It decodes only the
// continue tokens. The core resources, which are the largest, start first.
func listInParallel(ctx context.Context, config *rest.Config, lists map[string]*http.Request) error {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(config))
	if err != nil {
		return err
	}
	paths := slices.Sorted(maps.Keys(lists))
	return parallelize(ctx, scanListWorkers, len(paths), func(ctx context.Context, i int) error {
		list := lists[paths[i]]
		for token := ""; ; {
			body, err := client.Get().AbsPath(paths[i]).SetHeader("Accept", list.Header.Get("Accept")).
				Param("limit", cmp.Or(list.URL.Query().Get("limit"), "0")).Param("continue", token).DoRaw(ctx)
			if apierrors.IsNotFound(err) { // the scan looks for SweepReports, which are not installed
				return nil
			}
			if err != nil {
				return fmt.Errorf("list %s: %w", paths[i], err)
			}
			token, err = continueToken(body)
			if err != nil || token == "" {
				return err
			}
		}
	})
}

// continueToken decodes a page in JSON or protobuf.
func continueToken(body []byte) (string, error) {
	message, isProtobuf := bytes.CutPrefix(body, []byte("k8s\x00"))
	if !isProtobuf {
		var page struct{ Metadata metav1.ListMeta }
		err := json.Unmarshal(body, &page)
		return page.Metadata.Continue, err
	}
	var envelope runtime.Unknown
	var page metav1.List
	if err := envelope.Unmarshal(message); err != nil {
		return "", err
	}
	err := page.Unmarshal(envelope.Raw)
	return page.Continue, err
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

func (c *cluster) createWidget(ctx context.Context, crd apiserver.CRD, name string, status map[string]any) error {
	client := c.client.Resource(crd.GVR())
	widget, err := client.Create(ctx, &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": crd.Group + "/v1",
		"kind":       "Widget",
		"metadata":   map[string]any{"name": name},
	}}, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create %s: %w", name, err)
	}
	widget.Object["status"] = status
	_, err = client.UpdateStatus(ctx, widget, metav1.UpdateOptions{})
	return err
}
