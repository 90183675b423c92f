package telemetry

import (
	"context"

	"github.com/go-logr/logr"
	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/status/kube"
)

// StartEvents starts a client-go event broadcaster that runs until ctx is done. Events are best effort: those still
// queued then are dropped.
func StartEvents(ctx context.Context, client *kube.Client, node string, log *zap.Logger) record.EventRecorder {
	ctx = kube.WithoutLogging(ctx)
	broadcaster := record.NewBroadcaster(record.WithContext(ctx))
	broadcaster.StartRecordingToSink(&eventSink{ctx: ctx, client: client, log: log, logged: sets.New[metav1.StatusReason]()})
	// The scheme can be empty because all Events are recorded for ObjectReferences.
	return broadcaster.NewRecorder(runtime.NewScheme(), corev1.EventSource{Component: kube.EventSource, Host: node}).WithLogger(logr.Discard())
}

// eventSink implements record.EventSink with the dynamic client. The broadcaster calls it from one goroutine.
type eventSink struct {
	ctx    context.Context
	client *kube.Client
	log    *zap.Logger
	logged sets.Set[metav1.StatusReason]
}

func (s *eventSink) Create(event *corev1.Event) (*corev1.Event, error) {
	return s.writeEvent(event, func(ctx context.Context, events dynamic.ResourceInterface, obj *unstructured.Unstructured) (*unstructured.Unstructured, error) {
		return events.Create(ctx, obj, metav1.CreateOptions{})
	})
}

func (s *eventSink) Update(event *corev1.Event) (*corev1.Event, error) {
	return s.writeEvent(event, func(ctx context.Context, events dynamic.ResourceInterface, obj *unstructured.Unstructured) (*unstructured.Unstructured, error) {
		return events.Update(ctx, obj, metav1.UpdateOptions{})
	})
}

func (s *eventSink) Patch(event *corev1.Event, patch []byte) (*corev1.Event, error) {
	return s.writeEvent(event, func(ctx context.Context, events dynamic.ResourceInterface, _ *unstructured.Unstructured) (*unstructured.Unstructured, error) {
		return events.Patch(ctx, event.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{})
	})
}

type writeFunc func(context.Context, dynamic.ResourceInterface, *unstructured.Unstructured) (*unstructured.Unstructured, error)

// writeEvent sends one request, and logs each kind of failure once.
func (s *eventSink) writeEvent(event *corev1.Event, send writeFunc) (*corev1.Event, error) {
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(event)
	if err != nil {
		return nil, err
	}
	obj := &unstructured.Unstructured{Object: content}
	obj.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("Event"))
	ctx, cancel := context.WithTimeout(s.ctx, kube.RequestTimeout)
	defer cancel()
	obj, err = send(ctx, s.client.Dynamic.Resource(kube.Events).Namespace(event.Namespace), obj)
	if err != nil {
		// NotFound is not logged: it means that the Event has expired, and the broadcaster then recreates it.
		reason := apierrors.ReasonForError(err)
		if !s.logged.Has(reason) && !apierrors.IsNotFound(err) && s.ctx.Err() == nil {
			s.logged.Insert(reason)
			s.log.Warn("failed to write an Event; similar failures are not logged", zap.String("message", event.Message),
				zap.Error(kube.Explain(err, kube.Allow(event.Namespace, "", "events", "create", "patch"))))
		}
		return nil, err
	}
	written := &corev1.Event{}
	return written, runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, written)
}
