package apiserver

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
)

// BackdateDeletions returns the URL of a server in front of the proxy. In the lists of one resource, such as "nodes", it shows
// each deletion as a thousand years old. No client can set deletionTimestamp itself.
func (p *Proxy) BackdateDeletions(t testing.TB, resource string) string {
	millennium := regexp.MustCompile(`("deletionTimestamp":")2`)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if Class(r) != "LIST "+resource {
			p.ServeHTTP(w, r)
			return
		}
		r.Header.Del("Accept-Encoding")
		r.Header.Set("Accept", strings.ReplaceAll(r.Header.Get("Accept"), runtime.ContentTypeProtobuf, runtime.ContentTypeJSON))
		response := httptest.NewRecorder()
		p.ServeHTTP(response, r)
		maps.Copy(w.Header(), response.Header())
		w.WriteHeader(response.Code)
		w.Write(millennium.ReplaceAll(response.Body.Bytes(), []byte("${1}1")))
	}))
	t.Cleanup(server.Close)
	return server.URL
}
