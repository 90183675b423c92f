package status

import (
	"context"
	"fmt"
	"reflect"
	"slices"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kube"
)

var crds = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"}

// CheckLossless returns an Invalid error if a write through this version of a resource could erase other fields. Without
// a conversion webhook, the API server drops every field of the object that the schema of the request's version lacks.
//
// A CRD can be upgraded at any time, so call it shortly before each write. It reads the CRD only if discovery does not show that
// the version is the storage version.
func CheckLossless(ctx context.Context, client *kube.Client, gvr schema.GroupVersionResource) error {
	if !kube.IsCustomGroup(gvr.Group) {
		return nil
	}
	resources, err := client.Resources(ctx, gvr.GroupVersion())
	if err != nil {
		return err
	}
	if slices.ContainsFunc(resources, func(r kube.APIResource) bool { return r.Resource == gvr.Resource && r.Stored }) {
		return nil
	}

	var crd struct {
		Spec struct {
			Conversion struct {
				Strategy string `json:"strategy"`
			} `json:"conversion"`
			Versions []crdVersion `json:"versions"`
		} `json:"spec"`
	}
	err = client.Get(ctx, kube.Ref{Resource: crds, Name: gvr.GroupResource().String()}, &crd)
	if kube.IsNotFound(err) {
		return nil // an aggregated API server converts its own resources
	}
	if err != nil {
		return err
	}

	versions := crd.Spec.Versions
	requested := slices.IndexFunc(versions, func(v crdVersion) bool { return v.Name == gvr.Version })
	stored := slices.IndexFunc(versions, func(v crdVersion) bool { return v.Storage })
	switch {
	case requested < 0 || stored < 0:
		return fmt.Errorf("the CRD %s lacks version %s or a storage version", gvr.GroupResource(), gvr.Version)
	case crd.Spec.Conversion.Strategy == "Webhook":
		return nil
	case reflect.DeepEqual(versions[requested].Schema, versions[stored].Schema):
		return nil
	}
	return Errorf(Invalid, "a write to %s through %s could erase live fields, because the storage version has other fields "+
		"and the CRD has no conversion webhook; set resource.version to %s", gvr.GroupResource(), gvr.Version, versions[stored].Name)
}

type crdVersion struct {
	Name    string `json:"name"`
	Storage bool   `json:"storage"`
	Schema  struct {
		OpenAPIV3Schema fieldSchema `json:"openAPIV3Schema"`
	} `json:"schema"`
}

// fieldSchema is the part of an OpenAPI schema that determines which fields the API server keeps.
type fieldSchema struct {
	Type                  string                 `json:"type"`
	Nullable              bool                   `json:"nullable"`
	Properties            map[string]fieldSchema `json:"properties"`
	AdditionalProperties  *fieldSchema           `json:"additionalProperties"`
	Items                 *fieldSchema           `json:"items"`
	PreserveUnknownFields bool                   `json:"x-kubernetes-preserve-unknown-fields"`
	EmbeddedResource      bool                   `json:"x-kubernetes-embedded-resource"`
}

// UnmarshalJSON also accepts a boolean, which is valid for additionalProperties.
func (s *fieldSchema) UnmarshalJSON(data []byte) error {
	if text := string(data); text == "true" || text == "false" {
		s.Type = text
		return nil
	}
	type plain fieldSchema
	return kube.Unmarshal(data, (*plain)(s))
}
