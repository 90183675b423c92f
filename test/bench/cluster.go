package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// namespace holds all namespaced objects of the benchmarks.
	namespace = "bench"
	// setupWorkers is the number of concurrent requests that create or verify fixtures.
	setupWorkers = 16
	// setupTimeout limits the wait for a new CRD or watch.
	setupTimeout = time.Minute
)

// cluster is a running control plane. Separate proxies count the traffic of unstale and of the baseline.
type cluster struct {
	server        *apiserver.Server
	client        dynamic.Interface // bypasses the proxies
	unstaleProxy  proxy
	baselineProxy proxy
}

// proxy is a counting proxy with a kubeconfig that points to it.
type proxy struct {
	*apiserver.Proxy
	kubeconfig string // path
}

// startCluster starts a control plane with the given kube-apiserver flags, and creates the namespace and the
// TopologyAwarePolicy CRD. The caller must close the cluster.
func (r *runner) startCluster(ctx context.Context, flags ...string) (_ *cluster, err error) {
	r.logf("starting the control plane")
	server, err := apiserver.Launch(flags...)
	if err != nil {
		return nil, err
	}
	c := &cluster{server: server, client: server.Dynamic()}
	defer func() {
		if err != nil {
			c.close(&err)
		}
	}()

	c.unstaleProxy, err = c.startProxy(filepath.Join(r.tempDir, "kubeconfig-unstale"))
	if err != nil {
		return nil, err
	}
	c.baselineProxy, err = c.startProxy(filepath.Join(r.tempDir, "kubeconfig-baseline"))
	if err != nil {
		return nil, err
	}

	const namespaceManifest = "{apiVersion: v1, kind: Namespace, metadata: {name: " + namespace + "}}"
	if err := c.createFromYAML(ctx, apiserver.Namespaces, namespaceManifest); err != nil {
		return nil, err
	}
	if err := c.installCRD(ctx, apiserver.TopologyAwarePolicyCRD, apiserver.TopologyAwarePolicies); err != nil {
		return nil, err
	}
	return c, nil
}

// startProxy starts a proxy and writes its kubeconfig to the given path.
func (c *cluster) startProxy(kubeconfig string) (proxy, error) {
	p, err := apiserver.NewProxy(c.server.Config())
	if err != nil {
		return proxy{}, err
	}
	config := clientcmdapi.NewConfig()
	config.Clusters["bench"] = &clientcmdapi.Cluster{Server: p.Config().Host}
	config.AuthInfos["bench"] = &clientcmdapi.AuthInfo{Token: "unused"} // the proxy uses its own credentials
	config.Contexts["bench"] = &clientcmdapi.Context{Cluster: "bench", AuthInfo: "bench"}
	config.CurrentContext = "bench"
	if err := clientcmd.WriteToFile(*config, kubeconfig); err != nil {
		p.Close()
		return proxy{}, fmt.Errorf("write kubeconfig: %w", err)
	}
	return proxy{Proxy: p, kubeconfig: kubeconfig}, nil
}

// close stops the cluster and joins any error to *errp. Defer it with the caller's named error result.
func (c *cluster) close(errp *error) {
	for _, p := range []proxy{c.unstaleProxy, c.baselineProxy} {
		if p.Proxy != nil { // nil if startCluster failed before it started this proxy
			p.Close()
		}
	}
	*errp = errors.Join(*errp, c.server.Close())
}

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
	err := pollUntil(ctx, resource.Resource+" are served", setupTimeout, 50*time.Millisecond, func() (bool, error) {
		_, listErr = c.client.Resource(resource).List(ctx, metav1.ListOptions{Limit: 1})
		return listErr == nil, nil
	})
	return errors.Join(err, listErr)
}

// objectExists reports whether the named object exists in the namespace.
func (c *cluster) objectExists(ctx context.Context, resource schema.GroupVersionResource, name string) (bool, error) {
	_, err := c.client.Resource(resource).Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// createNodes creates a realistically sized Node for each name.
func (c *cluster) createNodes(ctx context.Context, names ...string) error {
	return parallelize(ctx, setupWorkers, len(names), func(ctx context.Context, i int) error {
		if err := c.createNode(ctx, newNode(i, names[i])); err != nil {
			return fmt.Errorf("create Node %s: %w", names[i], err)
		}
		return nil
	})
}

// createNode creates a Node with the kubelet as its field manager.
func (c *cluster) createNode(ctx context.Context, node *corev1.Node) error {
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(node)
	if err != nil {
		return err
	}
	object := &unstructured.Unstructured{Object: content}
	_, err = c.client.Resource(apiserver.Nodes).Create(ctx, object, metav1.CreateOptions{FieldManager: "kubelet"})
	return err
}

func (c *cluster) deleteNodes(ctx context.Context, names ...string) error {
	return parallelize(ctx, setupWorkers, len(names), func(ctx context.Context, i int) error {
		return c.client.Resource(apiserver.Nodes).Delete(ctx, names[i], metav1.DeleteOptions{})
	})
}
