package apiserver

import (
	"crypto/sha512"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unstale/unstale/test/framework"
)

// TestControlPlaneSources verifies the order in which build.sh tries its sources. Each source offers stub binaries that
// print the source's name. The other tests in this package run the real binaries.
func TestControlPlaneSources(t *testing.T) {
	framework.SkipIfShort(t, "builds the envtest downloader")
	t.Parallel()
	const version = "v1.34.3"
	workDir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	assets, err := filepath.Rel(workDir, writeStubBinaries(t, "assets", version))
	if err != nil {
		t.Fatal(err)
	}
	index := httptest.NewServer(envtestIndex(t, writeStubBinaries(t, "envtest", version)))
	t.Cleanup(index.Close)
	noIndex := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(noIndex.Close)
	conda := `until [ "$1" = --prefix ]; do shift; done; mkdir -p "$2"; cp -R '` + writeStubBinaries(t, "conda", version) + `' "$2/bin"`
	const noConda = "exit 1"
	compiled := writeStubBinaries(t, "source", version)

	for name, tc := range map[string]struct {
		k8s, assets, index, micromamba string
		want                           string // empty if build.sh must fail
	}{
		"assets first":                {"", assets, index.URL, conda, "assets"},
		"envtest before conda":        {"v1.34", "", index.URL, conda, "envtest"},
		"empty assets":                {version, t.TempDir(), index.URL, conda, "envtest"},
		"conda before source":         {"", "", noIndex.URL, conda, "conda"},
		"source last":                 {"", "", noIndex.URL, noConda, "source"},
		"other patch release":         {"v1.34.30", assets, index.URL, conda, "source"},
		"minor version is not built":  {"v1.3", assets, index.URL, conda, ""},
		"invalid version is rejected": {"1.34", assets, index.URL, conda, ""},
	} {
		t.Run(name, func(t *testing.T) {
			bin := t.TempDir()
			writeScript(t, filepath.Join(bin, "micromamba"), tc.micromamba)
			env := append(os.Environ(), "UNSTALE_CACHE="+t.TempDir(), "KUBEBUILDER_ASSETS="+tc.assets,
				"ENVTEST_INDEX="+tc.index, "K8S="+tc.k8s, "PATH="+bin+":"+os.Getenv("PATH"))
			run := func(name string, args ...string) (string, error) {
				cmd := exec.CommandContext(t.Context(), name, args...)
				cmd.Env, cmd.Stderr = env, t.Output()
				out, err := cmd.Output()
				return strings.TrimSpace(string(out)), err
			}
			for _, binary := range []string{"etcd", "kube-apiserver"} { // seed the cache, so that nothing is compiled
				cached, err := run("../../tools/controlplane/program.sh", "--path", binary)
				if err != nil {
					t.Fatal(err)
				}
				if err := os.Symlink(filepath.Join(compiled, binary), cached); err != nil {
					t.Fatal(err)
				}
			}

			path, err := run("../../tools/controlplane/build.sh")
			if wantErr := tc.want == ""; (err != nil) != wantErr {
				t.Fatalf("build.sh: got error %v, want error: %t", err, wantErr)
			}
			if err != nil {
				return
			}
			if got, err := run(filepath.Join(filepath.Dir(path), "etcd")); err != nil || got != tc.want {
				t.Errorf("got binaries from %q (error %v), want %q", got, err, tc.want)
			}
		})
	}
}

// writeStubBinaries returns a directory with an etcd that prints source and a kube-apiserver that prints version.
func writeStubBinaries(t *testing.T, source, version string) string {
	t.Helper()
	dir := t.TempDir()
	writeScript(t, filepath.Join(dir, "etcd"), "echo "+source)
	writeScript(t, filepath.Join(dir, "kube-apiserver"), "echo Kubernetes "+version)
	return dir
}

func writeScript(t *testing.T, path, body string) {
	t.Helper()
	writeExecutable(t, path, []byte("#!/bin/sh\n"+body+"\n"))
}

// writeExecutable blocks forks while the file is open. A child of a parallel test would inherit the descriptor, and
// executing the file would then fail with ETXTBSY (golang/go#22315).
func writeExecutable(t *testing.T, path string, data []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, data, 0o755); err != nil {
		t.Fatal(err)
	}
}

// TestEnvtestDownloadTimesOut verifies that the download gives up on a silent or very slow server.
func TestEnvtestDownloadTimesOut(t *testing.T) {
	framework.SkipIfShort(t, "builds the envtest downloader")
	t.Parallel()
	tool, err := exec.CommandContext(t.Context(), "../../tools/tool.sh", "envtest").Output()
	if err != nil {
		t.Fatal(err)
	}
	for name, chunk := range map[string]string{"silent": "", "slow": "r"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				for r.Context().Err() == nil {
					fmt.Fprint(w, chunk)
					http.NewResponseController(w).Flush()
					select {
					case <-r.Context().Done():
					case <-time.After(time.Second):
					}
				}
			}))
			t.Cleanup(server.Close)
			out, err := exec.CommandContext(t.Context(), strings.TrimSpace(string(tool)), "--dir", t.TempDir(),
				"--version", "1.37", "--index", server.URL).CombinedOutput()
			if err == nil || !strings.Contains(string(out), "unable to") {
				t.Errorf("got error %v and %q, want a failure with an explanation", err, out)
			}
		})
	}
}

// envtestIndex serves an envtest release index with one release: an archive of the binaries in assets.
func envtestIndex(t *testing.T, assets string) http.Handler {
	t.Helper()
	version, err := exec.CommandContext(t.Context(), filepath.Join(assets, "kube-apiserver"), "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	number := strings.TrimSpace(strings.TrimPrefix(string(version), "Kubernetes v"))
	name := fmt.Sprintf("envtest-v%s-%s-%s.tar.gz", number, runtime.GOOS, runtime.GOARCH)
	archive := filepath.Join(t.TempDir(), name)
	pack := exec.CommandContext(t.Context(), "tar", "--create", "--dereference", "--use-compress-program=gzip -1",
		"--file", archive,
		"--directory", assets, "--transform=s,^,controller-tools/envtest/,", "etcd", "kube-apiserver")
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("pack %s: %v\n%s", archive, err, out)
	}
	packed, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/"+name {
			_, _ = w.Write(packed) // a short write fails the checksum
			return
		}
		fmt.Fprintf(w, "releases:\n  v%s:\n    %s:\n      hash: %x\n      selfLink: http://%s/%s\n", number, name,
			sha512.Sum512(packed), r.Host, name)
	})
}
