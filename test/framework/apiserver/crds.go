package apiserver

import (
	"cmp"
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// TopologyAwarePolicyCRD defines a namespaced resource with a map of nodes in its status; see TopologyAwarePolicies.
//
//go:embed crds/topologyawarepolicies.yaml
var TopologyAwarePolicyCRD string

// NodeFeatureGroupCRD defines a namespaced resource with a list of nodes in its status.
//
//go:embed crds/nodefeaturegroups.yaml
var NodeFeatureGroupCRD string

// NodeFeatureCRD defines a namespaced resource with an object per node; see NodeFeatures.
//
//go:embed crds/nodefeatures.yaml
var NodeFeatureCRD string

// NodeResourceTopologyCRD defines a cluster-scoped resource with an object per node; see NodeResourceTopologies.
//
//go:embed crds/noderesourcetopologies.yaml
var NodeResourceTopologyCRD string

// Resources that tests use.
var (
	Nodes                  = schema.GroupVersionResource{Version: "v1", Resource: "nodes"}
	Namespaces             = schema.GroupVersionResource{Version: "v1", Resource: "namespaces"}
	Pods                   = schema.GroupVersionResource{Version: "v1", Resource: "pods"}
	CRDs                   = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"}
	TopologyAwarePolicies  = schema.GroupVersionResource{Group: "config.nri", Version: "v1alpha1", Resource: "topologyawarepolicies"}
	NodeFeatures           = schema.GroupVersionResource{Group: "nfd.k8s-sigs.io", Version: "v1alpha1", Resource: "nodefeatures"}
	NodeResourceTopologies = schema.GroupVersionResource{Group: "topology.node.k8s.io", Version: "v1alpha2", Resource: "noderesourcetopologies"}
)

// CRD describes a CustomResourceDefinition without a schema, for tests that need their own API group, for example to
// delete the CRD or to stop serving a version.
type CRD struct {
	Group         string   // required
	Plural        string   // default: widgets
	Kind          string   // default: Widget
	Versions      []string // served versions, of which the first is the storage version; default: v1
	Unserved      []string // defined but no longer served
	ClusterScoped bool
	NoStatus      bool // omit the status subresource
}

// GVR returns the resource in its storage version.
func (c CRD) GVR() schema.GroupVersionResource {
	c.setDefaults()
	return schema.GroupVersionResource{Group: c.Group, Version: c.Versions[0], Resource: c.Plural}
}

// Name returns the name of the CustomResourceDefinition object.
func (c CRD) Name() string {
	c.setDefaults()
	return c.Plural + "." + c.Group
}

// YAML returns the manifest, for Server.Install.
func (c CRD) YAML() string {
	c.setDefaults()
	scope := "Namespaced"
	if c.ClusterScoped {
		scope = "Cluster"
	}
	subresources := "{status: {}}"
	if c.NoStatus {
		subresources = "{}"
	}

	// The API server requires the api-approved annotation if the group is under k8s.io or kubernetes.io.
	var b strings.Builder
	fmt.Fprintf(&b, `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: %s
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: %s
  names: {plural: %s, singular: %s, kind: %s, listKind: %sList}
  scope: %s
  versions:
`, c.Name(), c.Group, c.Plural, strings.ToLower(c.Kind), c.Kind, c.Kind, scope)

	for i, version := range slices.Concat(c.Versions, c.Unserved) {
		isServed := i < len(c.Versions)
		isStorage := i == 0
		fmt.Fprintf(&b, `  - name: %s
    served: %t
    storage: %t
    subresources: %s
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
`, version, isServed, isStorage, subresources)
	}
	return b.String()
}

func (c *CRD) setDefaults() {
	c.Plural = cmp.Or(c.Plural, "widgets")
	c.Kind = cmp.Or(c.Kind, "Widget")
	if len(c.Versions) == 0 {
		c.Versions = []string{"v1"}
	}
}
