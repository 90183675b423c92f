package kube

import (
	"encoding/json"
	"errors"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utiljson "k8s.io/apimachinery/pkg/util/json"
)

// ObjectMeta decodes the metadata of an untrusted object, with only the names of its field managers. Any writer of an
// object can put a time in managedFields that the API server returns with a five-digit year, which metav1.Time rejects.
type ObjectMeta struct {
	metav1.ObjectMeta
	ManagedFields []struct {
		Manager string `json:"manager"`
	} `json:"managedFields"`
}

// Standard returns the metadata in its usual type.
func (m *ObjectMeta) Standard() *metav1.ObjectMeta {
	meta := m.ObjectMeta
	for _, entry := range m.ManagedFields {
		meta.ManagedFields = append(meta.ManagedFields, metav1.ManagedFieldsEntry{Manager: entry.Manager})
	}
	return &meta
}

type wireMetadata struct {
	metav1.TypeMeta
	Metadata ObjectMeta `json:"metadata"`
}

func (w *wireMetadata) object() *metav1.PartialObjectMetadata {
	return &metav1.PartialObjectMetadata{TypeMeta: w.TypeMeta, ObjectMeta: *w.Metadata.Standard()}
}

// DecodeMetadata returns the metadata in the JSON of an untrusted object. Of managedFields, it keeps only the names of
// the managers. It matches field names exactly, because a custom resource can also have a field such as "Metadata".
func DecodeMetadata(raw []byte) (*metav1.PartialObjectMetadata, error) {
	var metadata wireMetadata
	if err := utiljson.Unmarshal(raw, &metadata); err != nil {
		return nil, err
	}
	return metadata.object(), nil
}

// unmarshal is like json.Unmarshal, but drops the managedFields of an object if a time cannot be decoded; see ObjectMeta.
func unmarshal(raw []byte, obj any) error {
	err := json.Unmarshal(raw, obj)
	if _, isTime := errors.AsType[*time.ParseError](err); !isTime {
		return err
	}
	var fields map[string]any
	if err := utiljson.Unmarshal(raw, &fields); err != nil {
		return err
	}
	unstructured.RemoveNestedField(fields, "metadata", "managedFields")
	raw, _ = json.Marshal(fields) // cannot fail for decoded JSON
	return json.Unmarshal(raw, obj)
}

// MaxFinalizers is the number of finalizers that a scan keeps of one object. A tenant can give an object thousands.
const MaxFinalizers = 5

// FirstFinalizers returns a copy of the first MaxFinalizers finalizers.
func FirstFinalizers(all []string) []string { return slices.Clone(all[:min(len(all), MaxFinalizers)]) }
