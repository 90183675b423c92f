package apiserver

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"

	"k8s.io/client-go/rest"
)

// HandlerConfig returns a client configuration whose requests go straight to handler. It is for tests that need only a
// few canned responses. It uses no sockets, so it works in a synctest bubble. It does not support watches.
func HandlerConfig(handler http.HandlerFunc) *rest.Config {
	return &rest.Config{Host: "http://api", QPS: -1, Transport: handlerTransport(handler)}
}

type handlerTransport http.HandlerFunc

func (handle handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	handle(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	response := w.Result()
	response.Request = r
	return response, nil
}

// Respond writes the Status, Header and Body of the fault.
func (f *Fault) Respond(w http.ResponseWriter) {
	maps.Copy(w.Header(), f.Header)
	w.WriteHeader(f.Status)
	_, _ = io.WriteString(w, f.Body)
}
