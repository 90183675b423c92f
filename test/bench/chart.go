package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// release is the name of the Helm release, and so of the agents' ServiceAccount and Service.
const release = "unstale"

// installedKinds leaves out what only a kubelet or a controller would act on.
var installedKinds = []string{
	"ServiceAccount", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding", "FlowSchema", "PriorityLevelConfiguration",
	"ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding", "SweepReport",
}

// probePolicy denies the creation of the ConfigMap NAME. The API server loads policies in order, so once it has this one, it has
// those of the chart too.
const probePolicy = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: NAME}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps], resourceNames: [NAME]}]
  validations: [{expression: "false", reason: Forbidden}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: NAME}
spec: {policyName: NAME, validationActions: [Deny]}
`

// installChart applies the chart's roles, admission policies, FlowSchema and SweepReport for agents with the given top-level
// fields of their configuration, and waits until the policies are in effect.
func (r *runner) installChart(ctx context.Context, c *cluster, config fields) error {
	config = maps.Clone(config)
	delete(config, "gossip") // these differ for each process, and need no permissions
	delete(config, "http")
	if config["presets"] == nil {
		config["presets"] = []string{}
	}
	values, err := json.Marshal(fields{"config": config, "admissionPolicies": fields{"enabled": r.policies}})
	if err != nil {
		return err
	}
	helm := exec.CommandContext(ctx, r.helm, "template", release, "deploy/chart/unstale", "--namespace", namespace,
		"--kube-version", "1.30.0", "--no-hooks", "--values", "-")
	helm.Stdin, helm.Stderr = bytes.NewReader(values), os.Stderr
	manifests, err := helm.Output()
	if err != nil {
		return fmt.Errorf("render the chart: %w", err)
	}

	probe := apiserver.Unique("probe")
	if err := c.applyManifests(ctx, string(manifests)+"\n---"+strings.ReplaceAll(probePolicy, "NAME", probe)); err != nil {
		return err
	}
	configMaps := c.client.Resource(corev1.SchemeGroupVersion.WithResource("configmaps")).Namespace(namespace)
	configMap := &unstructured.Unstructured{Object: fields{"apiVersion": "v1", "kind": "ConfigMap", "metadata": fields{"name": probe}}}
	return pollUntil(ctx, "the policies are in effect", time.Minute, 100*time.Millisecond, func() (bool, error) {
		_, err := configMaps.Create(ctx, configMap, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		if apierrors.IsForbidden(err) {
			return true, nil
		}
		return false, err
	})
}

// applyManifests applies the objects of installedKinds. Each must specify its namespace if it has one.
func (c *cluster) applyManifests(ctx context.Context, manifests string) error {
	decoder := utilyaml.NewYAMLToJSONDecoder(strings.NewReader(manifests))
	for {
		object := &unstructured.Unstructured{}
		if err := decoder.Decode(&object.Object); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("decode a manifest: %w", err)
		}
		if !slices.Contains(installedKinds, object.GetKind()) {
			continue
		}
		resource, _ := meta.UnsafeGuessKindToResource(object.GroupVersionKind())
		client := c.client.Resource(resource).Namespace(object.GetNamespace())
		if _, err := client.Apply(ctx, object.GetName(), object, metav1.ApplyOptions{FieldManager: "bench"}); err != nil {
			return fmt.Errorf("apply %s %s: %w", object.GetKind(), object.GetName(), err)
		}
	}
}

// agentConfig returns a client configuration with the token of a new agent pod on a node.
func (c *cluster) agentConfig(ctx context.Context, node string) (*rest.Config, error) {
	pod, err := c.client.Resource(apiserver.Pods).Namespace(namespace).Create(ctx, &unstructured.Unstructured{Object: fields{
		"apiVersion": "v1", "kind": "Pod", "metadata": fields{"name": apiserver.Unique(release)},
		"spec": fields{
			"serviceAccountName": release, "nodeName": node, "hostNetwork": true,
			"containers": []fields{{"name": release, "image": "none"}},
		},
	}}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create the agent pod of %s: %w", node, err)
	}
	return c.server.RequestToken(ctx, namespace, release, pod)
}

// writeAgentKubeconfig writes the result of agentConfig to a file.
func (c *cluster) writeAgentKubeconfig(ctx context.Context, node, file string) error {
	config, err := c.agentConfig(ctx, node)
	if err != nil {
		return err
	}
	kubeconfig, err := clientcmd.LoadFromFile(c.server.Kubeconfig)
	if err != nil {
		return err
	}
	for user := range kubeconfig.AuthInfos {
		kubeconfig.AuthInfos[user] = &clientcmdapi.AuthInfo{Token: config.BearerToken}
	}
	return clientcmd.WriteToFile(*kubeconfig, file)
}
