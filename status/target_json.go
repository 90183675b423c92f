package status

import (
	"cmp"
	"encoding/json"
	"errors"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/utils/ptr"
	kjson "sigs.k8s.io/json"

	"github.com/unstale/unstale/internal/duration"
)

// targetJSON shadows the fields of a Target whose Go types lack a suitable JSON form.
type targetJSON struct {
	targetFields
	Resource    metav1.GroupVersionResource `json:"resource"`
	GracePeriod *duration.Duration          `json:"gracePeriod,omitempty"`
}

// targetFields is a Target without its methods.
type targetFields Target

// MarshalJSON returns the form that the target has in a configuration file.
func (t Target) MarshalJSON() ([]byte, error) {
	out := targetJSON{targetFields: targetFields(t), Resource: metav1.GroupVersionResource(t.Resource)}
	if t.GracePeriod != 0 {
		out.GracePeriod = &duration.Duration{Duration: t.GracePeriod}
	}
	return json.Marshal(out)
}

// UnmarshalJSON decodes the form that the target has in a configuration file, and rejects unknown fields. It neither
// sets defaults nor validates the target.
func (t *Target) UnmarshalJSON(data []byte) error {
	var in targetJSON
	strictErrs, err := kjson.UnmarshalStrict(data, &in)
	if err := cmp.Or(err, errors.Join(strictErrs...)); err != nil {
		return err
	}
	// Zero would look like an omitted field, and get the default.
	if in.GracePeriod != nil && in.GracePeriod.Duration == 0 {
		return errors.New("must be between 1s and 1h")
	}

	*t = Target(in.targetFields)
	t.Resource = schema.GroupVersionResource(in.Resource)
	t.GracePeriod = ptr.Deref(in.GracePeriod, duration.Duration{}).Duration
	return nil
}

// Flag is a boolean that a file sets with an empty object, like the other choices of a union.
type Flag bool

// MarshalJSON returns {} for true, and null for false.
func (f Flag) MarshalJSON() ([]byte, error) {
	if f {
		return []byte("{}"), nil
	}
	return []byte("null"), nil
}

// UnmarshalJSON accepts {} and null.
func (f *Flag) UnmarshalJSON(data []byte) error {
	var object *struct{}
	strictErrs, err := kjson.UnmarshalStrict(data, &object)
	*f = object != nil
	return cmp.Or(err, errors.Join(strictErrs...))
}
