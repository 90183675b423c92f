package kube

import (
	"cmp"
	"context"
	"encoding/json"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// EventSource is the component name in unstale's Events.
const EventSource = "unstale"

// Events is the resource of core Events.
var Events = corev1.SchemeGroupVersion.WithResource("events")

// CreateEvent records a Normal Event and waits for the response. As with client-go's recorder, the Event for a
// cluster-scoped object is in the default namespace. Long-running processes should use an event broadcaster instead.
func (c *Client) CreateEvent(ctx context.Context, object corev1.ObjectReference, reason, message string) error {
	now := metav1.Now()
	body, err := json.Marshal(&corev1.Event{
		TypeMeta:       metav1.TypeMeta{APIVersion: "v1", Kind: "Event"},
		ObjectMeta:     metav1.ObjectMeta{GenerateName: EventSource + "-"},
		InvolvedObject: object,
		Type:           corev1.EventTypeNormal,
		Reason:         reason,
		Message:        message,
		Source:         corev1.EventSource{Component: EventSource},
		FirstTimestamp: now,
		LastTimestamp:  now,
		Count:          1,
	})
	if err != nil {
		return err
	}
	namespace := cmp.Or(object.Namespace, metav1.NamespaceDefault)
	_, err = c.CreateRaw(ctx, Ref{Resource: Events, Namespace: namespace}, body)
	return err
}
