package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// reportName is the default name of the SweepReport.
const reportName = "unstale"

// cluster reads and writes objects in the demo's API server.
type cluster struct {
	server *apiserver.Server
	client dynamic.Interface
}

// create creates an object from a YAML manifest, including its status. It retries, because a new CRD takes a moment to
// be served.
func (c *cluster) create(ctx context.Context, resource schema.GroupVersionResource, namespace, manifest string) error {
	object := &unstructured.Unstructured{}
	if err := yaml.Unmarshal([]byte(manifest), &object.Object); err != nil {
		return err
	}

	// Create ignores the status, so it takes a second request. The status of a CRD is left to the API server.
	status := object.Object["status"]
	needsStatusUpdate := status != nil && resource != apiserver.CRDs

	client := c.client.Resource(resource).Namespace(namespace)
	return retry(ctx, "create "+resource.Resource+" "+object.GetName(), func() error {
		created, err := client.Create(ctx, object, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			// An earlier attempt may have created the object, and then failed to update its status.
			created, err = client.Get(ctx, object.GetName(), metav1.GetOptions{})
		}
		if err != nil {
			return err
		}
		if !needsStatusUpdate {
			return nil
		}
		created.Object["status"] = status
		_, err = client.UpdateStatus(ctx, created, metav1.UpdateOptions{})
		return err
	})
}

func (c *cluster) createNodes(ctx context.Context, names []string) error {
	for _, name := range names {
		manifest := fmt.Sprintf("{apiVersion: v1, kind: Node, metadata: {name: %s}, status: {conditions: [{type: Ready, status: 'True'}]}}", name)
		if err := c.create(ctx, apiserver.Nodes, "", manifest); err != nil {
			return err
		}
	}
	return nil
}

// createTopologies creates a NodeResourceTopology for each node.
func (c *cluster) createTopologies(ctx context.Context, nodes []string) error {
	for _, node := range nodes {
		manifest := fmt.Sprintf("{apiVersion: topology.node.k8s.io/v1alpha2, kind: NodeResourceTopology, metadata: {name: %s}}", node)
		if err := c.create(ctx, apiserver.NodeResourceTopologies, "", manifest); err != nil {
			return err
		}
	}
	return nil
}

// createPod creates a pod in the default namespace.
func (c *cluster) createPod(ctx context.Context, manifest string) error {
	// Pods require the default ServiceAccount, and there is no controller manager to create it.
	const account = "{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}"
	if err := c.create(ctx, schema.GroupVersionResource{Version: "v1", Resource: "serviceaccounts"}, metav1.NamespaceDefault, account); err != nil {
		return err
	}
	return c.create(ctx, apiserver.Pods, metav1.NamespaceDefault, manifest)
}

// deletePod deletes a pod in the default namespace, without waiting for a kubelet to confirm that it has stopped.
func (c *cluster) deletePod(ctx context.Context, name string) error {
	if err := c.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault).Delete(ctx, name, *metav1.NewDeleteOptions(0)); err != nil {
		return fmt.Errorf("delete the pod %s: %w", name, err)
	}
	return nil
}

func (c *cluster) getNode(ctx context.Context, name string) (*unstructured.Unstructured, error) {
	node, err := c.client.Resource(apiserver.Nodes).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get Node %s: %w", name, err)
	}
	return node, nil
}

func (c *cluster) deleteNode(ctx context.Context, name string) error {
	if err := c.client.Resource(apiserver.Nodes).Delete(ctx, name, metav1.DeleteOptions{}); err != nil {
		return fmt.Errorf("delete Node %s: %w", name, err)
	}
	return nil
}

// getReport returns the status of the SweepReport.
func (c *cluster) getReport(ctx context.Context) (*v1alpha1.SweepReportStatus, error) {
	object, err := c.client.Resource(v1alpha1.SweepReports).Get(ctx, reportName, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get the SweepReport: %w", err)
	}
	var report v1alpha1.SweepReport
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &report); err != nil {
		return nil, fmt.Errorf("decode the SweepReport: %w", err)
	}
	return &report.Status, nil
}

// listRemovals returns the table that kubectl prints.
func (c *cluster) listRemovals(ctx context.Context) (string, error) {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(c.server.Config()))
	if err != nil {
		return "", err
	}
	body, err := client.Get().AbsPath("/apis", v1alpha1.GroupVersion.String(), v1alpha1.Removals.Resource).
		SetHeader("Accept", "application/json;as=Table;v=v1;g=meta.k8s.io").DoRaw(ctx)
	var table metav1.Table
	if err := errors.Join(err, json.Unmarshal(body, &table)); err != nil {
		return "", fmt.Errorf("list the Removals: %w", err)
	}

	var out strings.Builder
	columns := slices.DeleteFunc(table.ColumnDefinitions, func(c metav1.TableColumnDefinition) bool { return c.Priority > 0 }) // the last ones
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	for _, column := range columns {
		fmt.Fprint(w, strings.ToUpper(column.Name), "\t")
	}
	for _, row := range table.Rows {
		fmt.Fprintln(w)
		for _, cell := range row.Cells[:len(columns)] {
			fmt.Fprint(w, cell, "\t")
		}
	}
	err = w.Flush()
	return out.String(), err
}

// waitForReport polls the SweepReport until check returns nil.
func (c *cluster) waitForReport(ctx context.Context, check func(*v1alpha1.SweepReportStatus) error) error {
	return retry(ctx, "wait for the SweepReport", func() error {
		report, err := c.getReport(ctx)
		if err != nil {
			return err
		}
		return check(report)
	})
}

// waitForAgents waits until the SweepReport lists the agents of all the given nodes.
func (c *cluster) waitForAgents(ctx context.Context, nodes ...string) error {
	return c.waitForReport(ctx, func(report *v1alpha1.SweepReportStatus) error {
		for _, node := range nodes {
			if _, ok := report.Nodes[node]; !ok {
				return fmt.Errorf("the agent on %s is not listed", node)
			}
		}
		return nil
	})
}

// retry calls fn until it succeeds. After framework.Timeout, it returns the last error, prefixed with the operation.
func retry(ctx context.Context, operation string, fn func() error) error {
	const (
		interval  = 100 * time.Millisecond
		immediate = true // do not wait before the first attempt
	)
	var lastErr error
	err := wait.PollUntilContextTimeout(ctx, interval, framework.Timeout, immediate, func(context.Context) (bool, error) {
		lastErr = fn()
		return lastErr == nil, nil
	})
	if err != nil {
		return fmt.Errorf("%s: %w", operation, errors.Join(err, lastErr))
	}
	return nil
}
