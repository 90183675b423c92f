package kube

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPreferredResources uses its own server, because an unavailable API group would affect other tests.
func TestPreferredResources(t *testing.T) {
	server := apiserver.Start(t)
	twoVersions := apiserver.CRD{Group: "example.com", Versions: []string{"v1beta1", "v1"}}
	onlyOld := apiserver.CRD{
		Group: "example.com", Plural: "gadgets", Kind: "Gadget", Versions: []string{"v1beta1"}, ClusterScoped: true, NoStatus: true,
	}
	server.Install(t, twoVersions.YAML())
	server.Install(t, onlyOld.YAML())
	server.Apply(t, "", `
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.down.example.com}
spec:
  group: down.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {namespace: default, name: missing}
`)

	proxy := server.Proxy(t)
	client := newTestClient(t, proxy.Config())
	var resources []APIResource
	apiserver.Eventually(t, "only the unavailable group to fail", func() error {
		proxy.Reset()
		served, failed, err := client.PreferredResources(t.Context())
		if err != nil || len(failed) != 1 || failed["down.example.com"] == nil {
			return fmt.Errorf("failed groups: %v, error: %w", failed, err)
		}
		resources = served
		return nil
	})
	framework.Equal(t, proxy.Counts(), map[string]int{"GET /api": 1, "GET /apis": 1})

	for name, want := range map[string][]APIResource{
		"no":       {{GroupVersionResource: Nodes, Kind: "Node", SingularName: "node", ShortNames: []string{"no"}, HasStatus: true}},
		"widgets":  {{GroupVersionResource: widgets, Kind: "Widget", SingularName: "widget", Namespaced: true, HasStatus: true, OtherVersions: []string{"v1beta1"}}},
		"gadgets":  {{GroupVersionResource: onlyOld.GVR(), Kind: "Gadget", SingularName: "gadget"}},
		"bindings": {}, // cannot be listed
	} {
		framework.Equal(t, slices.DeleteFunc(slices.Clone(resources), func(r APIResource) bool { return !r.HasName(name) }), want)
	}
}

// TestPreferredResourcesVerifiesResponse verifies that another document is not mistaken for a cluster without resources.
func TestPreferredResourcesVerifiesResponse(t *testing.T) {
	for _, body := range []string{`<html>`, `{}`, `{"kind": "APIVersions", "versions": ["v1"]}`} {
		if _, _, err := newFakeClient(t, respond(http.StatusOK, body)).PreferredResources(t.Context()); err == nil {
			t.Errorf("%s was accepted", body)
		}
	}
}

// TestPreferredResourcesNeedGet uses the verbs of OpenShift's projectrequests, whose list is a Status.
func TestPreferredResourcesNeedGet(t *testing.T) {
	const body = `{"kind": "APIGroupDiscoveryList", "items": [{"metadata": {"name": "project.openshift.io"}, "versions": [{"version": "v1", "resources": [
		{"resource": "projectrequests", "responseKind": {"kind": "ProjectRequest"}, "verbs": ["create", "list"]},
		{"resource": "projects", "responseKind": {"kind": "Project"}, "verbs": ["get", "list"]}]}]}]}`
	resources, _, err := newFakeClient(t, respond(http.StatusOK, body)).PreferredResources(t.Context())
	if err != nil || len(resources) == 0 || slices.ContainsFunc(resources, func(r APIResource) bool { return r.Kind != "Project" }) {
		t.Errorf("got %v, %v, want only projects", resources, err)
	}
}

func TestIsCustomGroup(t *testing.T) {
	for group, want := range map[string]bool{"": false, "apps": false, "lifecycle.k8s.io": false, "gateway.networking.k8s.io": true} {
		framework.Equal(t, IsCustomGroup(group), want)
	}
}
