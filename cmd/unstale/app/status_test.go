package app

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestStatus(t *testing.T) {
	t.Parallel()
	f := newFixtureOn(t, apiserver.Start(t)) // the test lists all SweepReports
	status := func(args ...string) result {
		t.Helper()
		return runCLI(t, append([]string{"status", "--kubeconfig", f.kubeconfig}, args...)...)
	}
	status().expect(t, exitFailed, "has no SweepReport")

	// The report has a custom name.
	f.createReport()
	status().expect(t, exitOK, f.namespace+": NoData").expectAbsent(t, "Report\n", "problems")
	status("--exit-code").expect(t, exitAttention)
	f.setReport("gone-a", 0)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
		`{"status": {"mode": "Enforce", "conditions": [{"type": "Ready", "status": "True", "reason": "AsExpected", "message": "", "lastTransitionTime": "2026-07-01T12:00:00Z"}]}}`)
	status("--exit-code").expect(t, exitOK, "Healthy", "Mode: Enforce", "Agents: 1")
	runCLI(t, "plan", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "Keep AgentWithoutNode")

	// A user who cannot list reports is not told that there is none.
	user := apiserver.Unique("user")
	f.server.Grant(t, user, rbacv1.PolicyRule{APIGroups: []string{"unstale.dev"}, Resources: []string{"sweepreports"}, Verbs: []string{"get"}})
	status("--as", user).expect(t, exitFailed, "lacks this rule")
	status("--as", user, f.namespace).expect(t, exitOK, "Healthy")

	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"lastHeartbeatTime": "`+time.Now().Add(-8*time.Minute).UTC().Format(time.RFC3339)+`"}}`)
	status("--exit-code").expect(t, exitAttention, "Stale (last heartbeat 8m").expectAbsent(t, "Agents:", "problems")
	status("-o", "json").expect(t, exitOK, `"health": "Stale"`, `"status": "Unknown"`)

	f.server.Apply(t, "", deploy.SweepReport)
	status().expect(t, exitUsage, "specify one of", f.namespace)
	status("nonesuch").expect(t, exitFailed, "has no SweepReport nonesuch")
	status("--as", user).expect(t, exitOK, "unstale: NoData")
}

// fakeDebugEndpoint serves the golden files of package server.
func fakeDebugEndpoint(t *testing.T) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && r.Header.Get("Authorization") != "Bearer secret" {
			http.Error(w, "a bearer token is needed", http.StatusUnauthorized)
			return
		}
		text, err := os.ReadFile(filepath.Join("../../../agent/server/testdata", r.URL.Path+".json"))
		if err != nil {
			t.Error(err)
		}
		w.Write(text)
	})
}

func TestAgentStatus(t *testing.T) {
	server := httptest.NewServer(fakeDebugEndpoint(t))
	defer server.Close()
	address := server.Listener.Addr().String()
	expectGolden(t, "status.txt", runCLI(t, "status", "--addr", address).expect(t, exitOK).stdout)
	expectGolden(t, "status.json", runCLI(t, "status", "--addr", address, "-o", "json").expect(t, exitOK).stdout)
}

func TestAgentStatusOfKey(t *testing.T) {
	queries, endpoint := map[string]string{}, fakeDebugEndpoint(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queries[r.URL.Path] = r.URL.Query().Get("key")
		endpoint.ServeHTTP(w, r)
	}))
	runCLI(t, "status", "--addr", server.URL, "--key", "n7 & n8").expect(t, exitOK, "a candidate for 20s of 1m0s", "the agents on n2", "10.0.0.1 ")
	server.Close() // waits for the handlers
	framework.Equal(t, queries, map[string]string{"/debug/status": "", "/debug/members": "", "/debug/targets": "n7 & n8", "/debug/released-ips": "n7 & n8"})
}

func TestAgentStatusOverTLS(t *testing.T) {
	server := httptest.NewTLSServer(fakeDebugEndpoint(t))
	defer server.Close()
	token, ca := writeFile(t, "secret\n"), writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	runCLI(t, "status", "--addr", server.URL, "--token-file", token, "--ca-file", ca).expect(t, exitOK, "n1: ready")
	runCLI(t, "status", "--addr", server.URL, "--token-file", token, "--insecure-skip-tls-verify").expect(t, exitOK, "n1: ready")
	runCLI(t, "status", "--addr", server.URL, "--token-file", token).expect(t, exitFailed, "certificate")
	runCLI(t, "status", "--addr", server.URL, "--ca-file", ca).expect(t, exitFailed, "401", "a bearer token is needed")
}

func TestAgentStatusErrors(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("<html>")) }))
	defer other.Close()
	runCLI(t, "status", "--addr", "127.0.0.1:1").expect(t, exitFailed, "check that it is running")
	runCLI(t, "status", "--addr", other.URL).expect(t, exitFailed, "is not an unstale agent")
	runCLI(t, "status", "--token-file", "x").expect(t, exitUsage, "https://")
}

func TestStatusOfRealAgent(t *testing.T) {
	ip := apiserver.LoopbackIP()
	address := ip + ":9810"
	cmd, _, wait := startAgent(t, ip, apiserver.Shared(t).Proxy(t), address)
	node := cmd.Args[slices.Index(cmd.Args, "--node")+1]
	runCLI(t, "status", "--addr", address, "--exit-code").expect(t, exitOK, node+": ready; agent", "1 agent\n", "mode Report")
	runCLI(t, "status", "--addr", address, "--key", "nonesuch").expect(t, exitOK, "no key nonesuch")
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	wait()
}
