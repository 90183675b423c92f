package kube

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// decodeOptions match field names exactly, because a custom resource can also have a field such as "Metadata". They keep only the
// names of field managers, because any writer of an object can put a time in managedFields that the API server returns with a
// five-digit year, which metav1.Time rejects.
var decodeOptions = jsonv2.JoinOptions(
	json.DefaultOptionsV1(),
	jsonv2.MatchCaseInsensitiveNames(false),
	jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(func(decoder *jsontext.Decoder, entry *metav1.ManagedFieldsEntry) error {
		var named struct {
			Manager string `json:"manager"`
		}
		err := jsonv2.UnmarshalDecode(decoder, &named)
		entry.Manager = named.Manager
		return err
	})),
)

// Unmarshal decodes the JSON of an untrusted object, as Get and Each do. Unlike json.Unmarshal, it matches names exactly, so
// every field of T needs a tag. Of managedFields, it keeps only the names of the managers.
func Unmarshal[T any](raw []byte, obj *T) error { return jsonv2.Unmarshal(raw, obj, decodeOptions) }

// DecodeMetadata returns the metadata in the JSON of an untrusted object; see Unmarshal.
func DecodeMetadata(raw []byte) (*metav1.PartialObjectMetadata, error) {
	obj := &metav1.PartialObjectMetadata{}
	return obj, Unmarshal(raw, obj)
}

// MaxFinalizers is the number of finalizers that a scan keeps of one object. A tenant can give an object thousands.
const MaxFinalizers = 5

// FirstFinalizers returns a copy of the first MaxFinalizers finalizers.
func FirstFinalizers(all []string) []string { return slices.Clone(all[:min(len(all), MaxFinalizers)]) }
