package server

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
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
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/apiserver"
)

// A securedScene is an agent's servers on all addresses, where they ask for tokens.
type securedScene struct {
	*testing.T
	debug, metrics string // addresses on loopback
	access         *Access
}

func newSecuredScene(t *testing.T, api *rest.Config, adjust ...func(*config.HTTP)) *securedScene {
	t.Helper()
	v := someView(t)
	v.Conditions = func() []Condition { return []Condition{{Name: "started", OK: true, Message: "10.0.0.1 is odd"}} }
	o := optionsOf(config.HTTP{DebugAddress: "0.0.0.0:0", MetricsAddress: "127.0.0.1:0", SecureMetrics: true}, v)
	for _, f := range adjust {
		f(&o.HTTP)
	}
	o.Access = NewAccess(newClient(t, api), zap.NewNop())
	servers, err := Listen(o)
	if err != nil {
		t.Fatal(err)
	}
	at := func(i int) string {
		_, port, err := net.SplitHostPort(servers.servers[i].listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		return net.JoinHostPort("127.0.0.1", port)
	}
	s := &securedScene{t, at(0), at(1), o.Access}
	runHTTP(t, servers)
	return s
}

// ask asks with a token, if there is one, and returns the status and the text.
func (s *securedScene) ask(url, token string) (int, string) {
	s.Helper()
	// the certificate is self-made
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	request, err := http.NewRequestWithContext(s.Context(), http.MethodGet, url, nil)
	if err != nil {
		s.Fatal(err)
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	answer, err := (&http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error {
		return http.ErrUseLastResponse
	}}).Do(request)
	if err != nil {
		s.Fatal(err)
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err != nil {
		s.Fatal(err)
	}
	return answer.StatusCode, string(body)
}

// reviewer is an API server that knows the tokens "reader" and "stranger", and counts what it is asked.
func reviewer(t *testing.T) (*rest.Config, *atomic.Int32) {
	t.Helper()
	var asked atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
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
			http.Error(w, "no", http.StatusForbidden)
			return
		case strings.HasSuffix(r.URL.Path, "tokenreviews"):
			known := review.Spec.Token == "reader" || review.Spec.Token == "stranger"
			status = map[string]any{"authenticated": known, "user": map[string]any{"username": review.Spec.Token}}
		default:
			status = map[string]any{"allowed": review.Spec.User == "reader" &&
				review.Spec.NonResourceAttributes.Verb == "get" &&
				review.Spec.NonResourceAttributes.Path != "/debug/config"}
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"status": status})
	}))
	t.Cleanup(server.Close)
	return &rest.Config{Host: server.URL, QPS: -1}, &asked
}

func TestOtherAddressesAskForTokens(t *testing.T) {
	api, asked := reviewer(t)
	s := newSecuredScene(t, api)
	for _, test := range []struct {
		address, path, token string
		want                 int
		contains             string
	}{
		{s.debug, "/debug/members", "", 401, "bearer token"},
		{s.debug, "/debug/members", "nobody", 401, "does not know this token"},
		{s.debug, "/debug/members", "stranger", 403, `nonResourceURLs: ["/debug/members"]`},
		{s.debug, "/debug/members", "reader", 200, `"n2"`},
		{s.debug, "/debug/members?limit=1", "reader", 200, `"more": 2`},
		{s.debug, "/debug/config", "reader", 403, ""},
		{s.debug, "/debug/members", "broken", 503, "the agent's log says why"},
		{s.debug, "/nothing", "", 401, ""}, // nobody learns what there is
		{s.debug, "/", "", 401, ""},
		{s.metrics, "/metrics", "", 401, ""},
		{s.metrics, "/metrics", "stranger", 403, ""},
		{s.metrics, "/metrics", "reader", 200, "unstale_build_info"},

		{s.debug, "/healthz", "", 200, "ok"},
		{s.metrics, "/healthz", "", 200, "ok"},
		{s.debug, "/readyz", "", 200, "ready"},

		// The rights to one path must not open another.
		{s.debug, "/healthz/../debug/members", "", 400, "plainly"},
		{s.debug, "/readyz/..%2fdebug/members", "", 400, ""},
		{s.debug, "//debug/members", "", 400, ""},
		{s.debug, "/debug%2Fmembers", "reader", 400, ""},
		{s.debug, "/debug/./config", "reader", 400, ""},
		{s.debug, "/healthz/", "", 401, ""},
	} {
		if code, text := s.ask("https://"+test.address+test.path, test.token); code != test.want ||
			!strings.Contains(text, test.contains) {
			t.Errorf("%s as %q: got %d %q, want %d with %q", test.path, test.token, code, text, test.want,
				test.contains)
		}
	}
	before := asked.Load()
	for range 5 {
		s.ask("https://"+s.debug+"/debug/members", "reader")
		s.ask("https://"+s.debug+"/debug/members", "nobody")
		s.ask("https://"+s.debug+"/debug/members", "")
	}
	if more := asked.Load() - before; more != 0 {
		t.Errorf("the API server was asked %d times for what it had just told", more)
	}
	if code, text := s.ask("http://"+s.debug+"/healthz", ""); code != http.StatusBadRequest {
		t.Errorf("without TLS: %d %q", code, text)
	}
}

// What is remembered of false tokens does not grow without end.
func TestGrantsAreBounded(t *testing.T) {
	api, _ := reviewer(t)
	a := NewAccess(newClient(t, api), zap.NewNop())
	reader := [32]byte{1, 2, 3, 4}
	a.remember(reader, grant{code: http.StatusOK, until: time.Now().Add(time.Hour)})
	for i := range maxGrants + 10 {
		a.remember([32]byte{byte(i), byte(i >> 8)},
			grant{code: http.StatusUnauthorized, until: time.Now().Add(time.Hour)})
	}
	if n := len(a.grants); n > maxGrants {
		t.Errorf("%d are remembered", n)
	}
	if _, known := a.known(reader); !known {
		t.Error("false tokens make somebody who may read wait for the API server")
	}
	for i := range maxGrants + 10 {
		a.remember([32]byte{byte(i), byte(i >> 8)}, grant{code: http.StatusOK, until: time.Now().Add(time.Hour)})
	}
	if n := len(a.grants); n > maxGrants {
		t.Errorf("%d who may read are remembered", n)
	}
	old := [32]byte{1, 2, 3}
	a.remember(old, grant{code: http.StatusOK, until: time.Now().Add(-time.Nanosecond)})
	if _, known := a.known(old); known {
		t.Error("an old word still counts")
	}
}

// A certificate of the operator's is used, and read again when it may have been renewed.
func TestCertificateOfFiles(t *testing.T) {
	dir := t.TempDir()
	c := config.HTTP{CertFile: filepath.Join(dir, "tls.crt"), KeyFile: filepath.Join(dir, "tls.key")}
	if _, err := newCertificate(c, "n1", zap.NewNop()); err == nil || !strings.Contains(err.Error(), "http.certFile") {
		t.Errorf("without the files: %v", err)
	}
	write := func() []byte {
		pair, err := selfMade("n1")
		if err != nil {
			t.Fatal(err)
		}
		key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		for file, block := range map[string]*pem.Block{c.CertFile: {Type: "CERTIFICATE", Bytes: pair.Certificate[0]},
			c.KeyFile: {Type: "PRIVATE KEY", Bytes: key}} {
			if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return pair.Certificate[0]
	}
	expect := func(what string, own *certificate, want []byte) {
		t.Helper()
		if got, err := own.get(nil); err != nil || string(got.Certificate[0]) != string(want) {
			t.Errorf("%s: another certificate, %v", what, err)
		}
	}
	first := write()
	own, err := newCertificate(c, "n1", zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	second := write()
	expect("a moment after the start", own, first)
	own.read = time.Now().Add(-certificateCheck)
	expect("a minute later", own, second)
	if err := os.WriteFile(c.KeyFile, []byte("broken"), 0o600); err != nil {
		t.Fatal(err)
	}
	own.read = time.Now().Add(-certificateCheck)
	expect("with a broken file", own, second)
}

// A real API server says whose token it is, and whether they may read.
func TestTokensOfARealAPIServer(t *testing.T) {
	server := apiserver.Shared(t)
	agent, namespace := apiserver.Unique("agent"), server.Namespace(t)
	s := newSecuredScene(t, server.As(agent))
	accounts := schema.GroupVersionResource{Version: "v1", Resource: "serviceaccounts"}
	server.Apply(t, namespace, "apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: reader}\n")
	made, err := server.Dynamic().Resource(accounts).Namespace(namespace).Create(t.Context(),
		&unstructured.Unstructured{Object: map[string]any{
			"apiVersion": authenticationv1.SchemeGroupVersion.String(), "kind": "TokenRequest",
			"metadata": map[string]any{"name": "reader"}, "spec": map[string]any{},
		}}, metav1.CreateOptions{}, "token")
	if err != nil {
		t.Fatal(err)
	}
	token, _, _ := unstructured.NestedString(made.Object, "status", "token")
	url := "https://" + s.debug + "/debug/members"
	if code, _ := s.ask(url, token); code != http.StatusServiceUnavailable {
		t.Errorf("an agent that may not ask: %d, want 503", code)
	}
	for _, rule := range AccessRules() {
		server.Grant(t, agent, rule.PolicyRule)
	}
	if code, text := s.ask(url, token); code != http.StatusForbidden ||
		!strings.Contains(text, "system:serviceaccount:"+namespace+":reader") {
		t.Errorf("a token without rights: %d %s", code, text)
	}
	if code, _ := s.ask(url, token+"x"); code != http.StatusUnauthorized {
		t.Errorf("a false token: %d", code)
	}
	server.Grant(t, "system:serviceaccount:"+namespace+":reader",
		rbacv1.PolicyRule{NonResourceURLs: []string{"/debug/*"}, Verbs: []string{"get"}})
	if code, text := s.ask("https://"+s.debug+"/debug/owners", token); code != http.StatusOK {
		t.Errorf("a token with rights: %d %s", code, text)
	}
}

func newClient(t *testing.T, config *rest.Config) *kubeapi.Client {
	t.Helper()
	client, err := kubeapi.NewClient(config, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	return client
}
