package apiserver

import (
	"context"
	"crypto/sha512"
	"errors"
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

// TestControlPlaneSources verifies the order in which build.sh tries its sources of etcd and kube-apiserver. The script
// must skip a source that lacks the requested version. Each source offers stub binaries, and the etcd stub prints the
// source's name. A case disables the first source by leaving the assets field empty.
//
// The other tests in this package run the real binaries.
func TestControlPlaneSources(t *testing.T) {
	framework.SkipIfShort(t, "builds the envtest downloader")
	t.Parallel()
	const version = "v1.34.3" // offered by every source

	// First source: a local directory. Its path is relative, to verify that build.sh resolves it.
	workDir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	assets, err := filepath.Rel(workDir, writeStubBinaries(t, "assets", version))
	if err != nil {
		t.Fatal(err)
	}

	// Second source: the envtest release index.
	index := httptest.NewServer(newEnvtestIndex(t, writeStubBinaries(t, "envtest", version), version))
	t.Cleanup(index.Close)
	noIndex := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(noIndex.Close)

	// Third source: conda-forge. The stub of micromamba copies the binaries into the directory that follows --prefix.
	condaBinaries := writeStubBinaries(t, "conda", version)
	conda := `until [ "$1" = --prefix ]; do shift; done; mkdir -p "$2"; cp -R '` + condaBinaries + `' "$2/bin"`
	const noConda = "exit 1"

	// Last source: a build from source.
	compiled := writeStubBinaries(t, "source", version)

	tests := map[string]struct {
		requested  string // K8S; empty accepts any version
		assets     string // KUBEBUILDER_ASSETS
		index      string // ENVTEST_INDEX
		micromamba string // body of the stub script
		wantSource string // the label that was passed to writeStubBinaries
		wantErr    string
	}{
		"assets first": {
			assets: assets, index: index.URL, micromamba: conda,
			wantSource: "assets",
		},
		"envtest before conda": {
			requested: "v1.34", index: index.URL, micromamba: conda,
			wantSource: "envtest",
		},
		"empty assets": {
			requested: version, assets: t.TempDir(), index: index.URL, micromamba: conda,
			wantSource: "envtest",
		},
		"conda before source": {
			index: noIndex.URL, micromamba: conda,
			wantSource: "conda",
		},
		"source last": {
			index: noIndex.URL, micromamba: noConda,
			wantSource: "source",
		},
		// v1.34.30 is not the offered v1.34.3, despite the common prefix, so it must be built from source.
		"other patch release": {
			requested: "v1.34.30", assets: assets, index: index.URL, micromamba: conda,
			wantSource: "source",
		},
		// No source offers v1.3, which is also just a prefix. A build from source would need a patch release.
		"minor version is not built": {
			requested: "v1.3", assets: assets, index: index.URL, micromamba: conda,
			wantErr: "No prebuilt Kubernetes v1.3 is available",
		},
		// The leading "v" is missing.
		"invalid version is rejected": {
			requested: "1.34", assets: assets, index: index.URL, micromamba: conda,
			wantErr: "Invalid K8S=1.34",
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			binDir := t.TempDir()
			writeScript(t, filepath.Join(binDir, "micromamba"), tc.micromamba)
			env := append(os.Environ(),
				"UNSTALE_CACHE="+t.TempDir(),
				"KUBEBUILDER_ASSETS="+tc.assets,
				"ENVTEST_INDEX="+tc.index,
				"K8S="+tc.requested,
				"PATH="+binDir+":"+os.Getenv("PATH"),
			)
			seedBuildCache(t, env, compiled)

			controlPlane, err := runWithEnv(t, env, "../../tools/controlplane/build.sh")
			if tc.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
					t.Errorf("got error %v, want one with %q", err, tc.wantErr)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}

			etcd := filepath.Join(filepath.Dir(controlPlane), "etcd")
			source, err := runWithEnv(t, env, etcd)
			if err != nil || source != tc.wantSource {
				t.Errorf("got binaries from %q (error %v), want %q", source, err, tc.wantSource)
			}
		})
	}
}

// runWithEnv runs a command in the given environment, and returns its trimmed stdout. An error includes its stderr.
func runWithEnv(t *testing.T, env []string, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Env = env
	out, err := cmd.Output()
	if exitErr, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("%s: %w: %s", name, err, exitErr.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}

// seedBuildCache links the binaries in dir into the build cache, so that a build from source compiles nothing. The
// environment variables in env select the cache.
func seedBuildCache(t *testing.T, env []string, dir string) {
	t.Helper()
	for _, binary := range []string{"etcd", "kube-apiserver"} {
		cached, err := runWithEnv(t, env, "../../tools/controlplane/program.sh", "--path", binary)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(filepath.Join(dir, binary), cached); err != nil {
			t.Fatal(err)
		}
	}
}

// writeStubBinaries returns a directory with stubs of etcd and kube-apiserver. The kube-apiserver stub prints the given
// version. The etcd stub prints the given source label, so that a test can tell where build.sh got its binaries.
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

// writeExecutable writes an executable file. It blocks forks while the file is open. Otherwise, the child process of a
// parallel test could inherit the descriptor, and executing the file would fail with ETXTBSY (golang/go#22315).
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
	toolPath, err := exec.CommandContext(t.Context(), "../../tools/tool.sh", "envtest").Output()
	if err != nil {
		t.Fatal(err)
	}
	downloader := strings.TrimSpace(string(toolPath))

	tests := map[string]struct{ sentPerSecond, wantErr string }{
		"silent": {sentPerSecond: "", wantErr: "i/o timeout"},
		"slow":   {sentPerSecond: "x", wantErr: "download too slow"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(newEndlessHandler(tc.sentPerSecond))
			t.Cleanup(server.Close)

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // kills a downloader that never gives up
			defer cancel()
			cmd := exec.CommandContext(ctx, downloader, "--dir", t.TempDir(), "--version", "1.37", "--index", server.URL)
			out, err := cmd.CombinedOutput()
			if err == nil || !strings.Contains(string(out), tc.wantErr) {
				t.Errorf("got error %v and output %q, want a failure with %q", err, out, tc.wantErr)
			}
		})
	}
}

// newEndlessHandler returns a handler that sends chunk once a second, until the client disconnects.
func newEndlessHandler(chunk string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			fmt.Fprint(w, chunk)
			http.NewResponseController(w).Flush()
			select {
			case <-r.Context().Done():
			case <-time.After(time.Second):
			}
		}
	})
}

// newEnvtestIndex returns a handler that offers the binaries in dir as the only envtest release. It serves their archive
// at /ARCHIVE_NAME, and the release index at every other path.
func newEnvtestIndex(t *testing.T, dir, version string) http.Handler {
	t.Helper()
	const indexFormat = `releases:
  %s:
    %s:
      hash: %x
      selfLink: http://%s/%s
`
	archiveName := fmt.Sprintf("envtest-%s-%s-%s.tar.gz", version, runtime.GOOS, runtime.GOARCH)
	archive := packEnvtestArchive(t, dir)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/"+archiveName {
			_, _ = w.Write(archive) // a short write fails the checksum
			return
		}
		fmt.Fprintf(w, indexFormat, version, archiveName, sha512.Sum512(archive), r.Host, archiveName)
	})
}

// packEnvtestArchive returns a gzipped tar archive of the binaries in dir, with the layout of an envtest release.
func packEnvtestArchive(t *testing.T, dir string) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "envtest.tar.gz")
	cmd := exec.CommandContext(t.Context(), "tar", "--create", "--dereference", "--use-compress-program=gzip -1",
		"--file", path, "--directory", dir, "--transform=s,^,controller-tools/envtest/,", "etcd", "kube-apiserver")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("pack %s: %v\n%s", path, err, out)
	}
	return []byte(framework.ReadFile(t, path))
}
