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
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// namespace holds all namespaced objects of the benchmarks.
	namespace = "bench"
	// setupWorkers is the number of concurrent requests that create or verify fixtures.
	setupWorkers = 16

	nodesPath = "/api/v1/nodes"
)

// cluster is a running control plane.
type cluster struct {
	server      *apiserver.Server
	client      dynamic.Interface
	rest        *rest.RESTClient // for responses that must not be decoded
	auditLog    string           // path
	auditOffset int64
	gossipPort  int // of the agent processes
}

// startCluster starts a control plane, and creates the namespace, the TopologyAwarePolicy CRD and unstale's own. The
// caller must close the cluster.
func (r *runner) startCluster(ctx context.Context) (_ *cluster, err error) {
	log.Print("starting the control plane")
	dir, err := os.MkdirTemp(r.tempDir, "audit-")
	if err != nil {
		return nil, err
	}
	policyFile, auditLog := filepath.Join(dir, "policy.yaml"), filepath.Join(dir, "audit.log")
	if err := os.WriteFile(policyFile, []byte(auditPolicy), 0o600); err != nil {
		return nil, err
	}
	server, err := apiserver.Launch("--audit-policy-file="+policyFile, "--audit-log-path="+auditLog, "--audit-log-mode=blocking",
		"--audit-log-maxsize=10000") // in MB; readRequests does not read rotated files
	if err != nil {
		return nil, err
	}
	c := &cluster{server: server, client: server.Dynamic(), auditLog: auditLog, gossipPort: gossipPort}
	defer func() {
		if err != nil {
			c.close(&err)
		}
	}()

	c.rest, err = rest.UnversionedRESTClientFor(dynamic.ConfigFor(server.Config()))
	if err != nil {
		return nil, err
	}
	const namespaceManifest = "{apiVersion: v1, kind: Namespace, metadata: {name: " + namespace + "}}"
	if err := c.createFromYAML(ctx, apiserver.Namespaces, namespaceManifest); err != nil {
		return nil, err
	}
	err = errors.Join(
		c.installCRD(ctx, apiserver.TopologyAwarePolicyCRD, apiserver.TopologyAwarePolicies),
		c.installCRD(ctx, deploy.SweepReportCRD, v1alpha1.SweepReports),
		c.installCRD(ctx, deploy.RemovalCRD, v1alpha1.Removals),
	)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// close stops the cluster and joins any error to *errp. Defer it with the caller's named error result.
func (c *cluster) close(errp *error) { *errp = errors.Join(*errp, c.server.Close()) }

// createFromYAML creates an object from a manifest, which must specify the namespace if the object has one.
func (c *cluster) createFromYAML(ctx context.Context, resource schema.GroupVersionResource, manifest string) error {
	object := &unstructured.Unstructured{}
	if err := yaml.Unmarshal([]byte(manifest), &object.Object); err != nil {
		return fmt.Errorf("decode a manifest of %s: %w", resource.Resource, err)
	}
	_, err := c.client.Resource(resource).Namespace(object.GetNamespace()).Create(ctx, object, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create %s %s: %w", object.GetKind(), object.GetName(), err)
	}
	return nil
}

// installCRD creates a CRD and waits until the resource that it defines can be listed.
func (c *cluster) installCRD(ctx context.Context, manifest string, resource schema.GroupVersionResource) error {
	if err := c.createFromYAML(ctx, apiserver.CRDs, manifest); err != nil {
		return err
	}
	// A list fails until the CRD is established, so keep polling, and report the last failure only if the wait fails.
	var listErr error
	err := pollUntil(ctx, resource.Resource+" are served", time.Minute, 50*time.Millisecond, func() (bool, error) {
		_, listErr = c.client.Resource(resource).List(ctx, metav1.ListOptions{Limit: 1})
		return listErr == nil, nil
	})
	return errors.Join(err, listErr)
}

// createNodes creates a realistically sized Node for each name, with one request each.
func (c *cluster) createNodes(ctx context.Context, names ...string) error {
	encoder := protobuf.NewSerializer(nil, nil) // the API server decodes protobuf much faster than JSON
	return parallelize(ctx, setupWorkers, len(names), func(ctx context.Context, i int) error {
		body, err := runtime.Encode(encoder, newNode(i, names[i]))
		if err != nil {
			return err
		}
		response, err := c.rest.Post().AbsPath(nodesPath).Param("fieldManager", "kubelet").Body(body).
			SetHeader("Content-Type", runtime.ContentTypeProtobuf).
			SetHeader("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1").DoRaw(ctx)
		if err != nil {
			return fmt.Errorf("create Node %s: %w: %s", names[i], err, response)
		}
		var stored metav1.PartialObjectMetadata
		if err := json.Unmarshal(response, &stored); err != nil {
			return err
		}
		if len(stored.ManagedFields) <= len(nodeStatusManagers) {
			return fmt.Errorf("the API server dropped managedFields of Node %s: %s", names[i], response)
		}
		return nil
	})
}

func (c *cluster) deleteNodes(ctx context.Context, names ...string) error {
	return parallelize(ctx, setupWorkers, len(names), func(ctx context.Context, i int) error {
		return c.client.Resource(apiserver.Nodes).Delete(ctx, names[i], metav1.DeleteOptions{})
	})
}
