package server

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	authenticationv1 "k8s.io/api/authentication/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// tlsFixture runs servers that require TLS and tokens.
type tlsFixture struct {
	*testing.T
	debug, metrics string // addresses on loopback
}

func newTLSFixture(t *testing.T, api *rest.Config) *tlsFixture {
	t.Helper()
	v := newSampleView(t)
	v.Conditions = func() []Condition { return []Condition{{Name: "started", OK: true, Message: "a warning"}} }
	o := newOptions(config.HTTP{DebugAddress: "0.0.0.0:0", MetricsAddress: "127.0.0.1:0", SecureMetrics: true}, v)
	o.Authorizer = NewAuthorizer(newClient(t, api), zap.NewNop())
	servers, err := Listen(o)
	if err != nil {
		t.Fatal(err)
	}
	loopbackAddress := func(i int) string {
		_, port, err := net.SplitHostPort(servers.servers[i].listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		return net.JoinHostPort("127.0.0.1", port)
	}
	s := &tlsFixture{T: t, debug: loopbackAddress(0), metrics: loopbackAddress(1)}
	runServers(t, servers)
	return s
}

// doRequest sends a GET with an optional token, and returns the status code and body.
func (s *tlsFixture) doRequest(url, token string) (int, string) {
	s.Helper()
	// The certificate is self-signed.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	request, err := http.NewRequestWithContext(s.Context(), http.MethodGet, url, nil)
	if err != nil {
		s.Fatal(err)
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := (&http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error {
		return http.ErrUseLastResponse
	}}).Do(request)
	if err != nil {
		s.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		s.Fatal(err)
	}
	return response.StatusCode, string(body)
}

// startReviewServer starts a fake API server for reviews, and returns its configuration and a request counter. The token
// "reader" may get every path except /debug/config, "guest" has no permissions, and the review of "broken" fails.
func startReviewServer(t *testing.T) (*rest.Config, *atomic.Int32) {
	t.Helper()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		var review struct {
			Spec struct {
				Token, User           string
				NonResourceAttributes struct{ Path, Verb string }
			}
		}
		if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
			t.Error(err)
		}
		w.Header().Set("Content-Type", "application/json")
		var status map[string]any
		switch {
		case strings.HasSuffix(r.URL.Path, "tokenreviews") && review.Spec.Token == "broken":
			http.Error(w, "forbidden", http.StatusForbidden)
			return
		case strings.HasSuffix(r.URL.Path, "tokenreviews"):
			ok := review.Spec.Token == "reader" || review.Spec.Token == "guest"
			status = map[string]any{"authenticated": ok, "user": map[string]any{"username": review.Spec.Token}}
		default:
			status = map[string]any{"allowed": review.Spec.User == "reader" &&
				review.Spec.NonResourceAttributes.Verb == "get" &&
				review.Spec.NonResourceAttributes.Path != "/debug/config"}
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"status": status})
	}))
	t.Cleanup(server.Close)
	return &rest.Config{Host: server.URL, QPS: -1}, &requests
}

func TestNonLoopbackRequiresToken(t *testing.T) {
	api, requests := startReviewServer(t)
	s := newTLSFixture(t, api)
	for _, test := range []struct {
		address, path, token string
		want                 int
		contains             string
	}{
		{s.debug, "/debug/members", "", 401, "bearer token"},
		{s.debug, "/debug/members", "invalid", 401, "token is invalid"},
		{s.debug, "/debug/members", "guest", 403, `nonResourceURLs: ["/debug/members"]`},
		{s.debug, "/debug/members", "reader", 200, `"n2"`},
		{s.debug, "/debug/members?limit=1", "reader", 200, `"more": 2`},
		{s.debug, "/debug/config", "reader", 403, ""},
		{s.debug, "/debug/members", "broken", 503, "see the agent's log"},
		{s.debug, "/missing", "", 401, ""}, // does not reveal which paths exist
		{s.debug, "/", "", 401, ""},
		{s.metrics, "/metrics", "", 401, ""},
		{s.metrics, "/metrics", "guest", 403, ""},
		{s.metrics, "/metrics", "reader", 200, "unstale_build_info"},

		{s.debug, "/healthz", "", 200, "ok"},
		{s.metrics, "/healthz", "", 200, "ok"},
		{s.debug, "/readyz", "", 200, "ready"},

		// Permission for one path must not grant access to another.
		{s.debug, "/healthz/../debug/members", "", 400, "canonical"},
		{s.debug, "/readyz/..%2fdebug/members", "", 400, ""},
		{s.debug, "//debug/members", "", 400, ""},
		{s.debug, "/debug%2Fmembers", "reader", 400, ""},
		{s.debug, "/debug/./config", "reader", 400, ""},
		{s.debug, "/healthz/", "", 401, ""},
	} {
		if code, text := s.doRequest("https://"+test.address+test.path, test.token); code != test.want ||
			!strings.Contains(text, test.contains) {
			t.Errorf("%s as %q: got %d %q, want %d with %q", test.path, test.token, code, text, test.want,
				test.contains)
		}
	}
	before := requests.Load()
	for range 5 {
		s.doRequest("https://"+s.debug+"/debug/members", "reader")
		s.doRequest("https://"+s.debug+"/debug/members", "invalid")
		s.doRequest("https://"+s.debug+"/debug/members", "")
	}
	if more := requests.Load() - before; more != 0 {
		t.Errorf("got %d reviews for cached results, want 0", more)
	}
	if code, text := s.doRequest("http://"+s.debug+"/healthz", ""); code != http.StatusBadRequest {
		t.Errorf("request without TLS: got %d %q, want 400", code, text)
	}
}

func TestAuthCacheIsBounded(t *testing.T) {
	api, _ := startReviewServer(t)
	a := NewAuthorizer(newClient(t, api), zap.NewNop())
	reader := authCacheKey{1, 2, 3, 4}
	a.addToCache(reader, authResult{code: http.StatusOK, expires: time.Now().Add(time.Hour)})
	for i := range authCacheSize + 10 {
		a.addToCache(authCacheKey{byte(i), byte(i >> 8)},
			authResult{code: http.StatusUnauthorized, expires: time.Now().Add(time.Hour)})
	}
	if n := len(a.cache); n > authCacheSize {
		t.Errorf("got %d cached results after denials, want at most %d", n, authCacheSize)
	}
	if _, ok := a.getCached(reader); !ok {
		t.Error("denials evicted an allowed result")
	}
	for i := range authCacheSize + 10 {
		a.addToCache(authCacheKey{byte(i), byte(i >> 8)}, authResult{code: http.StatusOK, expires: time.Now().Add(time.Hour)})
	}
	if n := len(a.cache); n > authCacheSize {
		t.Errorf("got %d cached results after approvals, want at most %d", n, authCacheSize)
	}
	expired := authCacheKey{1, 2, 3}
	a.addToCache(expired, authResult{code: http.StatusOK, expires: time.Now().Add(-time.Nanosecond)})
	if _, ok := a.getCached(expired); ok {
		t.Error("an expired result was used")
	}
}

// TestAuthorizerWithAPIServer verifies the response to a ServiceAccount token as first the agent, and then the
// ServiceAccount, is granted its RBAC permissions.
func TestAuthorizerWithAPIServer(t *testing.T) {
	server := apiserver.Shared(t)
	agent, namespace := apiserver.Unique("agent"), server.Namespace(t)
	s := newTLSFixture(t, server.As(agent))
	accounts := schema.GroupVersionResource{Version: "v1", Resource: "serviceaccounts"}
	server.Apply(t, namespace, "apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: reader}\n")
	tokenRequest, err := server.Dynamic().Resource(accounts).Namespace(namespace).Create(t.Context(),
		&unstructured.Unstructured{Object: map[string]any{
			"apiVersion": authenticationv1.SchemeGroupVersion.String(), "kind": "TokenRequest",
			"metadata": map[string]any{"name": "reader"}, "spec": map[string]any{},
		}}, metav1.CreateOptions{}, "token")
	if err != nil {
		t.Fatal(err)
	}
	token, _, _ := unstructured.NestedString(tokenRequest.Object, "status", "token")
	url := "https://" + s.debug + "/debug/members"
	if code, _ := s.doRequest(url, token); code != http.StatusServiceUnavailable {
		t.Errorf("agent without review permissions: got %d, want 503", code)
	}
	for _, rule := range AccessRules() {
		server.Grant(t, agent, rule.PolicyRule)
	}
	if code, text := s.doRequest(url, token); code != http.StatusForbidden ||
		!strings.Contains(text, "system:serviceaccount:"+namespace+":reader") {
		t.Errorf("token without permission: got %d %q, want 403 with the user name", code, text)
	}
	if code, _ := s.doRequest(url, token+"x"); code != http.StatusUnauthorized {
		t.Errorf("invalid token: got %d, want 401", code)
	}
	server.Grant(t, "system:serviceaccount:"+namespace+":reader",
		rbacv1.PolicyRule{NonResourceURLs: []string{"/debug/*"}, Verbs: []string{"get"}})
	if code, text := s.doRequest("https://"+s.debug+"/debug/owners", token); code != http.StatusOK {
		t.Errorf("token with permission: got %d %q, want 200", code, text)
	}
}

func newClient(t *testing.T, cfg *rest.Config) *kube.Client {
	t.Helper()
	client, err := kube.NewClient(cfg, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	return client
}
