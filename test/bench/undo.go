package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	undoObjects = 5000
	// undoRequestsGoal is for each object: a GET for the plan, the creation, the status, and the removal of undo's annotation.
	undoRequestsGoal = 4.1
	undoRatioGoal    = 2.5
)

var undoBenchmark = benchmark{
	name:        "undo",
	description: "undo restores 5,000 objects with a status; baseline: create them and write their status in parallel",
	run:         measureUndo,
}

func measureUndo(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	crd := apiserver.CRD{Group: "undo.example.com", ClusterScoped: true}
	if err := c.installCRD(ctx, crd.YAML(), crd.GVR()); err != nil {
		return err
	}
	nodes := nodeNames(r.scaled(undoObjects))
	args, err := r.writeUndoFiles(ctx, c, crd, nodes)
	if err != nil {
		return err
	}
	deleteAll := func() error {
		return errors.Join(c.client.Resource(crd.GVR()).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{}), c.collectGarbage(ctx))
	}

	var seconds, requests, baseline samples
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		start := time.Now()
		if out, err := newIsolatedCommand(ctx, r.tempDir, r.unstale, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("run unstale: %w: %s", err, out[max(len(out)-2000, 0):])
		}
		seconds = append(seconds, time.Since(start).Seconds())
		sent, err := c.readRequests("unstale", start, time.Now())
		if err := errors.Join(err, deleteAll()); err != nil {
			return err
		}
		requests = append(requests, float64(len(sent))/float64(len(nodes)))

		start = time.Now()
		err = parallelize(ctx, setupWorkers, len(nodes), func(ctx context.Context, i int) error {
			return c.createWidget(ctx, crd, nodes[i], map[string]any{"phase": "Ready"})
		})
		baseline = append(baseline, time.Since(start).Seconds())
		if err := errors.Join(err, deleteAll()); err != nil {
			return err
		}
	}
	r.addMetric("undo/time", "s", seconds...).withBaseline("create the objects and write their status", baseline...).wantRatioAtMost(undoRatioGoal)
	r.addMetric("undo/requestsPerObject", "requests", requests...).wantAtMost(undoRequestsGoal)
	return nil
}

// writeUndoFiles writes a configuration and the undo file for a Widget of each node. It returns the arguments that restore them.
func (r *runner) writeUndoFiles(ctx context.Context, c *cluster, crd apiserver.CRD, nodes []string) ([]string, error) {
	system, err := c.client.Resource(kube.Namespaces).Get(ctx, metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	var records []status.UndoRecord
	for _, node := range nodes {
		records = append(records, status.UndoLog{ClusterUID: system.GetUID()}.Stamp(status.UndoRecord{
			Target: "widgets",
			Node:   node,
			Object: status.ObjectRef{Group: crd.Group, Version: "v1", Resource: "widgets", Name: node, UID: types.UID(node)},
			Manifest: json.RawMessage(fmt.Sprintf(
				`{"apiVersion": "%s/v1", "kind": "Widget", "metadata": {"name": %q, "uid": %[2]q}, "status": {"phase": "Ready"}}`, crd.Group, node)),
		}))
	}
	undoFile, configFile := filepath.Join(r.tempDir, "undo.jsonl"), filepath.Join(r.tempDir, "undo.yaml")
	w, err := undo.Create(undoFile)
	if err != nil {
		return nil, err
	}
	config := fmt.Appendf(nil, `{apiVersion: unstale.dev/v1alpha1, kind: AgentConfiguration, objects: [
		{name: widgets, resource: {group: %s, version: v1, resource: widgets}, nodeName: {name: {}}}]}`, crd.Group)
	return []string{"undo", undoFile, "--create-objects", "--yes", "--config", configFile, "--kubeconfig", c.server.Kubeconfig},
		errors.Join(w.Write(records...), w.Close(), os.WriteFile(configFile, config, 0o600))
}
