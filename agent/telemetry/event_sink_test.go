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

// startTestEvents returns a function that emits an Event through the proxy.
func startTestEvents(t *testing.T, proxy *apiserver.Proxy, object corev1.ObjectReference) (func(message string), *observer.ObservedLogs) {
	t.Helper()
	client, err := kube.NewClient(proxy.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.InfoLevel)
	recorder := StartEvents(t.Context(), client, "n1", zap.New(core))
	return func(message string) { recorder.Event(&object, corev1.EventTypeWarning, "Test", message) }, logs
}

func newReference(namespace string) corev1.ObjectReference {
	return corev1.ObjectReference{APIVersion: "example.com/v1", Kind: "Widget", Namespace: namespace, Name: apiserver.Unique("widget"), UID: "uid"}
}

func waitForEvent(t *testing.T, object corev1.ObjectReference, count int32) corev1.Event {
	t.Helper()
	var list corev1.EventList
	apiserver.Eventually(t, "the Event", func() error {
		if err := json.Unmarshal(apiserver.Shared(t).GetJSON(t, "/api/v1/events?fieldSelector=involvedObject.name="+object.Name), &list); err != nil {
			return err
		}
		if len(list.Items) != 1 || list.Items[0].Count != count {
			return fmt.Errorf("got %+v, want one with count %d", list.Items, count)
		}
		return nil
	})
	return list.Items[0]
}

func TestEventsAreWrittenAndCounted(t *testing.T) {
	cluster := apiserver.Shared(t)
	for _, namespace := range []string{cluster.Namespace(t), ""} {
		object := newReference(namespace)
		emit, logs := startTestEvents(t, cluster.Proxy(t), object)
		emit("message")
		emit("message")
		event := waitForEvent(t, object, 2)
		framework.Equal(t, event.InvolvedObject, object)
		framework.Equal(t, event.Source, corev1.EventSource{Component: "unstale", Host: "n1"})

		// An expired Event is recreated.
		cluster.Delete(t, corev1.SchemeGroupVersion.WithResource("events"), event.Namespace, event.Name)
		emit("message")
		framework.Equal(t, waitForEvent(t, object, 3).Message, "message")
		framework.Equal(t, logs.Len(), 0)
	}
}

func TestEventFailuresAreLoggedOncePerReason(t *testing.T) {
	proxy := apiserver.Shared(t).Proxy(t)
	object := newReference("")
	forbidden := apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, `User "u" cannot create resource "events" in API group "" in the namespace "default"`)
	faults := []*apiserver.Fault{forbidden, forbidden, apiserver.StatusFault(http.StatusUnprocessableEntity, metav1.StatusReasonInvalid, "invalid")}
	proxy.SetFault(func(*http.Request) (fault *apiserver.Fault) {
		if len(faults) > 0 {
			fault, faults = faults[0], faults[1:]
		}
		return fault
	})
	emit, logs := startTestEvents(t, proxy, object)
	for i := range 4 {
		emit(strconv.Itoa(i))
	}
	framework.Equal(t, waitForEvent(t, object, 1).Message, "3")
	if got := logs.All(); len(got) != 2 || !strings.Contains(fmt.Sprint(got[0].ContextMap()), `resources: ["events"], verbs: ["create", "patch"]`) {
		t.Errorf("got %+v, want two entries, the first with the missing RBAC rule", got)
	}
}

func TestEventsNeverBlock(t *testing.T) {
	proxy := apiserver.Shared(t).Proxy(t)
	proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	emit, _ := startTestEvents(t, proxy, newReference(""))
	for i := range 5000 { // more than client-go queues
		emit(strconv.Itoa(i))
	}
}
