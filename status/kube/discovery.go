package kube

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"
)

// This file does not use k8s.io/client-go/discovery, which links the scheme of every built-in API group into an agent
// that runs on every node.

// acceptAggregated requests every group and resource in one document. The API server serves it since Kubernetes 1.30.
const acceptAggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"

// getDiscovery reads the discovery document at path into obj and verifies its kind.
func (c *Client) getDiscovery(ctx context.Context, path, kind string, obj runtime.Object) error {
	// Discovery precedes each patch, so it is no more throttled than the patch.
	req := c.rest.Get().AbsPath(path).Throttle(nil)
	if _, ok := obj.(*apidiscoveryv2.APIGroupDiscoveryList); ok {
		req.SetHeader("Accept", acceptAggregated+","+runtime.ContentTypeJSON)
	}
	body, err := c.readResponse(ctx, req)
	if err != nil {
		return fmt.Errorf("get %s: %w", path, err)
	}
	err = json.Unmarshal(body, obj)
	if err != nil || obj.GetObjectKind().GroupVersionKind().Kind != kind {
		return fmt.Errorf("get %s: %w", path, errUnexpectedResponse)
	}
	return nil
}

// GroupVersions returns the served API versions, including the core group's. Each group's preferred version comes first.
func (c *Client) GroupVersions(ctx context.Context) ([]schema.GroupVersion, error) {
	var list metav1.APIGroupList
	if err := c.getDiscovery(ctx, "/apis", "APIGroupList", &list); err != nil {
		return nil, err
	}
	versions := []schema.GroupVersion{corev1.SchemeGroupVersion}
	for _, group := range list.Groups {
		versions = append(versions, schema.GroupVersion{Group: group.Name, Version: group.PreferredVersion.Version})
		for _, v := range group.Versions {
			if v.Version != group.PreferredVersion.Version {
				versions = append(versions, schema.GroupVersion{Group: group.Name, Version: v.Version})
			}
		}
	}
	return versions, nil
}

// PreferredVersion returns the preferred version of a named API group. The error is NotFound if it is not installed.
func (c *Client) PreferredVersion(ctx context.Context, group string) (schema.GroupVersion, error) {
	if len(validation.IsDNS1123Subdomain(group)) > 0 {
		return schema.GroupVersion{}, fmt.Errorf("invalid API group %.100q", group)
	}
	var apiGroup metav1.APIGroup
	err := c.getDiscovery(ctx, "/apis/"+group, "APIGroup", &apiGroup)
	return schema.GroupVersion{Group: group, Version: apiGroup.PreferredVersion.Version}, err
}

// APIResource describes a served resource.
type APIResource struct {
	schema.GroupVersionResource
	Kind         string
	Namespaced   bool
	HasStatus    bool // the resource has a status subresource
	Stored       bool // the version is known to be the storage version; PreferredResources cannot tell
	SingularName string
	ShortNames   []string
	// OtherVersions lists the other served versions. Only PreferredResources sets it.
	OtherVersions []string
}

// String returns the resource in kubectl's format, for example "gpupools.acme.io".
func (r APIResource) String() string { return r.GroupResource().String() }

// HasName reports whether name refers to the resource as it would in kubectl: by its plural, singular or short name or
// by its kind, optionally followed by ".GROUP" or ".VERSION.GROUP".
func (r APIResource) HasName(name string) bool {
	name, qualifier, qualified := strings.Cut(strings.ToLower(name), ".")
	groupMatches := !qualified || qualifier == r.Group || qualifier == r.Version+"."+r.Group
	if name == "" || !groupMatches {
		return false
	}
	return name == r.Resource ||
		name == r.SingularName ||
		name == strings.ToLower(r.Kind) ||
		slices.Contains(r.ShortNames, name)
}

// builtInGroups lists the Kubernetes API groups whose names contain a dot.
var builtInGroups = []string{
	"admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io", "authentication.k8s.io",
	"authorization.k8s.io", "certificates.k8s.io", "coordination.k8s.io", "custom.metrics.k8s.io", "discovery.k8s.io",
	"events.k8s.io", "external.metrics.k8s.io", "flowcontrol.apiserver.k8s.io", "internal.apiserver.k8s.io",
	"lifecycle.k8s.io", "metrics.k8s.io", "networking.k8s.io", "node.k8s.io",
	"rbac.authorization.k8s.io", "resource.k8s.io", "scheduling.k8s.io", "storage.k8s.io", "storagemigration.k8s.io",
}

// IsCustomGroup reports whether an API group is not built into Kubernetes. The group of a CRD always contains a dot.
func IsCustomGroup(group string) bool {
	return strings.Contains(group, ".") && !slices.Contains(builtInGroups, group)
}

// IsCustom reports whether the resource is not built into Kubernetes.
func (r APIResource) IsCustom() bool { return IsCustomGroup(r.Group) }

// Resources returns the resources of an API version, without subresources.
func (c *Client) Resources(ctx context.Context, gv schema.GroupVersion) ([]APIResource, error) {
	path, err := groupVersionPath(gv)
	if err != nil {
		return nil, err
	}
	var list metav1.APIResourceList
	if err := c.getDiscovery(ctx, path, "APIResourceList", &list); err != nil {
		return nil, err
	}
	var resources []APIResource
	for _, r := range list.APIResources {
		if strings.Contains(r.Name, "/") {
			continue // a subresource
		}
		hasStatus := slices.ContainsFunc(list.APIResources, func(other metav1.APIResource) bool {
			return other.Name == r.Name+"/status"
		})
		resources = append(resources, APIResource{
			GroupVersionResource: gv.WithResource(r.Name),
			Kind:                 r.Kind,
			SingularName:         r.SingularName,
			ShortNames:           r.ShortNames,
			Namespaced:           r.Namespaced,
			HasStatus:            hasStatus,
			Stored:               r.StorageVersionHash == StorageVersionHash(gv.WithKind(r.Kind)),
		})
	}
	return resources, nil
}

// Schema returns the OpenAPI schema that the API server publishes for a resource. A new CRD gets one within seconds.
func (c *Client) Schema(ctx context.Context, gvr schema.GroupVersionResource) (json.RawMessage, error) {
	path, err := groupVersionPath(gvr.GroupVersion())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // no cleanup depends on it, so none should wait long
	defer cancel()
	body, err := c.readResponse(ctx, c.rest.Get().AbsPath("/openapi/v3", path))
	if err != nil {
		return nil, err
	}
	var doc struct {
		Paths map[string]struct {
			Get struct {
				Kind metav1.GroupVersionKind `json:"x-kubernetes-group-version-kind"`
			} `json:"get"`
		} `json:"paths"`
		Components struct {
			Schemas map[string]json.RawMessage `json:"schemas"`
		} `json:"components"`
	}
	if err := Unmarshal(body, &doc); err != nil {
		return nil, err
	}
	for name, text := range doc.Components.Schemas {
		if strings.HasSuffix(name, "."+gvr.Version+"."+doc.Paths[path+"/"+gvr.Resource].Get.Kind.Kind) && !strings.HasPrefix(name, "io.k8s.apimachinery.") {
			return text, nil
		}
	}
	return nil, errUnexpectedResponse
}

// StorageVersionHash returns the hash by which discovery identifies a storage version, as computed in
// k8s.io/apiserver/pkg/endpoints/discovery. If the API server's algorithm changes, no version is known to be stored.
func StorageVersionHash(gvk schema.GroupVersionKind) string {
	sum := sha256.Sum256([]byte(gvk.Group + "/" + gvk.Version + "/" + gvk.Kind))
	return base64.StdEncoding.EncodeToString(sum[:8])
}

// ResourceForKind returns the resource of a kind. If apiVersion is no longer served, it uses the preferred version. The
// error satisfies apierrors.IsNotFound or meta.IsNoMatchError if the kind is not installed.
func (c *Client) ResourceForKind(ctx context.Context, apiVersion, kind string) (APIResource, error) {
	gv, err := schema.ParseGroupVersion(apiVersion)
	if err != nil {
		return APIResource{}, fmt.Errorf("parse apiVersion of %s: %w", kind, err)
	}
	resources, err := c.Resources(ctx, gv)
	if apierrors.IsNotFound(err) && gv.Group != "" {
		gv, err = c.PreferredVersion(ctx, gv.Group)
		if err != nil {
			return APIResource{}, err
		}
		resources, err = c.Resources(ctx, gv)
	}
	if err != nil {
		return APIResource{}, err
	}

	for _, r := range resources {
		if r.Kind == kind {
			return r, nil
		}
	}
	return APIResource{}, &meta.NoKindMatchError{GroupKind: gv.WithKind(kind).GroupKind(), SearchedVersions: []string{gv.Version}}
}

// PreferredResources returns every resource with the verbs list and get in its most preferred version, using two requests.
// failed holds the errors of API groups whose resources are not all known, for example because an aggregated API server is down.
func (c *Client) PreferredResources(ctx context.Context) (resources []APIResource, failed map[string]error, err error) {
	var groups []apidiscoveryv2.APIGroupDiscovery
	for _, path := range []string{"/api", "/apis"} {
		var list apidiscoveryv2.APIGroupDiscoveryList
		err := c.getDiscovery(ctx, path, "APIGroupDiscoveryList", &list)
		if list.Kind == "APIVersions" || list.Kind == "APIGroupList" {
			return nil, nil, errors.New("the server does not serve aggregated discovery; Kubernetes 1.30 or later is required")
		}
		if err != nil {
			return nil, nil, err
		}
		groups = append(groups, list.Items...)
	}

	failed = map[string]error{}
	for _, group := range groups {
		seen := map[string]int{}                 // index in resources
		for _, version := range group.Versions { // in order of preference
			gv := schema.GroupVersion{Group: group.Name, Version: version.Version}
			if version.Freshness == apidiscoveryv2.DiscoveryFreshnessStale {
				failed[gv.Group] = fmt.Errorf("%s is unavailable", gv)
				continue
			}
			for _, r := range version.Resources {
				// A resource without a kind is only the parent of subresources. One without the verb get holds no
				// objects: OpenShift's projectrequests answers a list with a Status.
				if r.ResponseKind == nil || !slices.Contains(r.Verbs, "list") || !slices.Contains(r.Verbs, "get") {
					continue
				}
				if i, ok := seen[r.Resource]; ok {
					resources[i].OtherVersions = append(resources[i].OtherVersions, gv.Version)
					continue
				}
				seen[r.Resource] = len(resources)
				resources = append(resources, APIResource{
					GroupVersionResource: gv.WithResource(r.Resource),
					Kind:                 r.ResponseKind.Kind,
					SingularName:         r.SingularResource,
					ShortNames:           r.ShortNames,
					Namespaced:           r.Scope == apidiscoveryv2.ScopeNamespace,
					HasStatus: slices.ContainsFunc(r.Subresources, func(s apidiscoveryv2.APISubresourceDiscovery) bool {
						return s.Subresource == "status"
					}),
				})
			}
		}
	}
	return resources, failed, nil
}
