package liveness

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/status/kube"
)

// hangingWatch lists one Node and never responds to a watch.
type hangingWatch struct{}

// RoundTrip blocks a watch until it is canceled, and answers any other request with a list of one Node.
func (hangingWatch) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Query().Has("watch") {
		<-req.Context().Done()
		return nil, req.Context().Err()
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	w.WriteString(`{"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "items": [{"metadata": {"name": "n1"}}]}`)
	return w.Result(), nil
}

// TestWatchErrReportsHangingWatch verifies that a watch request that neither succeeds nor fails is reported as an error,
// but only after maxWatchDowntime. The sleeps advance synctest's fake clock.
func TestWatchErrReportsHangingWatch(t *testing.T) {
	utilruntime.ErrorHandlers = nil // the default ones sleep relative to the real clock
	synctest.Test(t, func(t *testing.T) {
		client, err := kube.NewClient(&rest.Config{Host: "http://api", Transport: hangingWatch{}}, "test")
		if err != nil {
			t.Fatal(err)
		}
		tracker := NewTracker(client, nil)
		go tracker.Run(t.Context())

		time.Sleep(maxWatchDowntime / 2)
		if err := tracker.WatchErr(); err != nil {
			t.Errorf("got %v before the timeout", err)
		}

		time.Sleep(maxWatchDowntime)
		if err := tracker.WatchErr(); !errors.Is(err, errNotSynced) {
			t.Errorf("got %v, want %v", err, errNotSynced)
		}
	})
}
