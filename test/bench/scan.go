package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	surveyNodes   = 5000
	surveyTypes   = 30
	surveyObjects = 20_000 // of all types together
	surveyGone    = 50     // names without a Node, in the first object of each of the first types
	surveyPlaces  = 5
)

var survey = benchmark{
	name: "survey",
	about: fmt.Sprintf("unstale without arguments over %d Nodes, and %d objects of %d types that no preset knows",
		surveyNodes, surveyObjects, surveyTypes),
	run: measureSurvey,
}

func measureSurvey(ctx context.Context, s *session) (err error) {
	c, err := s.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	names := nodeNames(s.scaled(surveyNodes))
	s.logf("create %d Nodes and %d objects", len(names), s.scaled(surveyObjects))
	if err := c.createNodes(ctx, newNodes(names)); err != nil {
		return err
	}
	making, ctx := errgroup.WithContext(ctx)
	making.SetLimit(nodeWriters)
	for i := range surveyTypes {
		making.Go(func() error { return c.createSurveyed(ctx, i, s.scaled(surveyObjects/surveyTypes), names) })
	}
	if err := making.Wait(); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	var runs []measurement
	for run := range s.runs + 1 {
		c.ours.proxy.Reset()
		u, out, err := s.execute(ctx, s.unstale, "--kubeconfig", c.ours.kubeconfig)
		if err != nil {
			return err
		}
		want := fmt.Sprintf("%d deleted nodes left %d entries behind", surveyGone, surveyGone*surveyPlaces)
		if !strings.Contains(string(out), want) {
			return fmt.Errorf("check the survey: it does not say %q: %s", want, out)
		}
		if run > 0 { // the first warms the server up
			m := measurement{usage: u}
			m.traffic(c.ours.proxy)
			runs = append(runs, m)
		}
	}
	s.add("survey/time", "s", per(1, runs, wallSeconds))
	s.within(10)
	s.add("survey/requests", "requests", per(1, runs, requestCount))
	if knowsMemory(runs) {
		s.add("survey/peakMemory", "bytes", per(1, runs, peakBytes))
		s.within(150 << 20)
	}
	return nil
}

// createSurveyed makes one type and its share of the objects. The first object of some has entries of all nodes, and of
// some that are gone.
func (c *cluster) createSurveyed(ctx context.Context, i, objects int, nodes []string) error {
	crd := apiserver.CRD{Group: fmt.Sprintf("survey-%d.example.com", i), ClusterScoped: true}
	if err := c.install(ctx, crd.YAML()); err != nil {
		return err
	}
	for n := range objects {
		status := map[string]any{"phase": "Ready", "node": nodes[n%len(nodes)],
			"conditions": []any{map[string]any{"type": "Ready", "status": "True"}}}
		if entries := map[string]any{}; n == 0 && i < surveyPlaces {
			for _, node := range nodes {
				entries[node] = map[string]any{"ready": true}
			}
			for gone := range surveyGone {
				entries[fmt.Sprintf("gone-%d.example.com", gone)] = map[string]any{"ready": true}
			}
			status["nodes"] = entries
		}
		text, err := json.Marshal(map[string]any{"apiVersion": crd.Group + "/v1", "kind": "Widget",
			"metadata": map[string]any{"name": fmt.Sprint("object-", n)}})
		if err != nil {
			return err
		}
		object := &unstructured.Unstructured{}
		if err := object.UnmarshalJSON(text); err != nil {
			return err
		}
		if err := c.createWithStatus(ctx, crd, object, status); err != nil {
			return err
		}
	}
	return nil
}

// createWithStatus makes an object, once its type is served.
func (c *cluster) createWithStatus(ctx context.Context, crd apiserver.CRD, object *unstructured.Unstructured,
	status map[string]any) error {
	client := c.client.Resource(crd.GVR())
	for {
		made, err := client.Create(ctx, object, metav1.CreateOptions{})
		if apierrors.IsNotFound(err) && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
			continue
		}
		if err != nil {
			return fmt.Errorf("create %s: %w", object.GetName(), err)
		}
		made.Object["status"] = status
		if _, err := client.UpdateStatus(ctx, made, metav1.UpdateOptions{}); err != nil {
			return fmt.Errorf("write the status of %s: %w", object.GetName(), err)
		}
		return nil
	}
}
