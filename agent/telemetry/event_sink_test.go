package telemetry

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// startTestEvents starts an event broadcaster for the node n1. The broadcaster writes through the proxy. The returned
// function emits a Warning Event for the given object. The returned logs collect the sink's log entries.
func startTestEvents(
	t *testing.T, proxy *apiserver.Proxy, object corev1.ObjectReference,
) (emit func(message string), logs *observer.ObservedLogs) {
	t.Helper()
	client, err := kube.NewClient(proxy.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.InfoLevel)
	recorder := StartEvents(t.Context(), client, "n1", zap.New(core))
	emit = func(message string) { recorder.Event(&object, corev1.EventTypeWarning, "Test", message) }
	return emit, logs
}

// newReference returns a reference to a Widget with a unique name. The Widget need not exist.
func newReference(namespace string) corev1.ObjectReference {
	return corev1.ObjectReference{
		APIVersion: "example.com/v1",
		Kind:       "Widget",
		Namespace:  namespace,
		Name:       apiserver.Unique("widget"),
		UID:        "uid",
	}
}

// waitForEvent waits until object has exactly one Event, which has occurred count times, and returns that Event.
func waitForEvent(t *testing.T, object corev1.ObjectReference, count int32) corev1.Event {
	t.Helper()
	var list corev1.EventList
	apiserver.Eventually(t, "the Event", func() error {
		body := apiserver.Shared(t).GetJSON(t, "/api/v1/events?fieldSelector=involvedObject.name="+object.Name)
		if err := json.Unmarshal(body, &list); err != nil {
			return err
		}
		if len(list.Items) != 1 || list.Items[0].Count != count {
			return fmt.Errorf("got %+v, want one with count %d", list.Items, count)
		}
		return nil
	})
	return list.Items[0]
}

// TestEventsAreWrittenAndCounted verifies that repeating an Event increases its count, even after it has expired.
func TestEventsAreWrittenAndCounted(t *testing.T) {
	cluster := apiserver.Shared(t)
	for name, namespace := range map[string]string{
		"namespaced object":     cluster.Namespace(t),
		"cluster-scoped object": metav1.NamespaceNone,
	} {
		t.Run(name, func(t *testing.T) {
			object := newReference(namespace)
			emit, logs := startTestEvents(t, cluster.Proxy(t), object)

			// Two identical Events are merged into one.
			emit("message")
			emit("message")
			event := waitForEvent(t, object, 2)
			framework.Equal(t, event.InvolvedObject, object)
			framework.Equal(t, event.Source, corev1.EventSource{Component: "unstale", Host: "n1"}) // the node of startTestEvents

			// An expired Event is recreated with the next count, and the failed patch is not logged.
			cluster.Delete(t, corev1.SchemeGroupVersion.WithResource("events"), event.Namespace, event.Name)
			emit("message")
			recreated := waitForEvent(t, object, 3)
			framework.Equal(t, recreated.Message, "message")
			framework.Equal(t, logs.Len(), 0)
		})
	}
}

// TestEventFailuresAreLoggedOncePerReason fails three Events for two different reasons. It verifies that:
//   - The sink logs only two failures.
//   - The log entry for Forbidden names the missing RBAC rule.
//   - The sink still writes a fourth Event.
func TestEventFailuresAreLoggedOncePerReason(t *testing.T) {
	forbidden := apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden,
		`User "u" cannot create resource "events" in API group "" in the namespace "default"`)
	invalid := apiserver.StatusFault(http.StatusUnprocessableEntity, metav1.StatusReasonInvalid, "invalid")
	remainingFaults := []*apiserver.Fault{forbidden, forbidden, invalid}
	proxy := apiserver.Shared(t).Proxy(t)
	proxy.SetFault(func(*http.Request) *apiserver.Fault {
		if len(remainingFaults) == 0 {
			return nil
		}
		fault := remainingFaults[0]
		remainingFaults = remainingFaults[1:]
		return fault
	})

	object := newReference(metav1.NamespaceNone)
	emit, logs := startTestEvents(t, proxy, object)
	for _, message := range []string{"forbidden", "forbidden again", "invalid", "written"} {
		emit(message)
	}
	event := waitForEvent(t, object, 1)
	framework.Equal(t, event.Message, "written")

	entries := logs.All()
	if len(entries) != 2 {
		t.Fatalf("got the log entries %+v, want two", entries)
	}
	const wantRule = `resources: ["events"], verbs: ["create", "patch"]`
	if fields := fmt.Sprint(entries[0].ContextMap()); !strings.Contains(fields, wantRule) {
		t.Errorf("got the fields %s in the first entry, want the RBAC rule %s", fields, wantRule)
	}
}

// TestEventsNeverBlock emits more Events than client-go can queue while the API server hangs. It fails by timing out if
// emitting an Event blocks.
func TestEventsNeverBlock(t *testing.T) {
	proxy := apiserver.Shared(t).Proxy(t)
	proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	emit, _ := startTestEvents(t, proxy, newReference(metav1.NamespaceNone))
	for i := range 5000 { // client-go has two queues of 1,000 Events each
		emit(strconv.Itoa(i))
	}
}
