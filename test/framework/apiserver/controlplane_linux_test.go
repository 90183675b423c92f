package apiserver

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/test/framework"
)

// These tests cover the binary from test/tools/controlplane and its lifecycle.

// requireBinary returns the path of the control plane binary. It skips the test in short mode, and otherwise fails it if
// the binary is missing.
func requireBinary(t *testing.T) string {
	t.Helper()
	framework.SkipIfShort(t, "requires an API server")
	path, err := findBinary()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// TestControlPlaneReportsStartupErrors verifies that a control plane that cannot start exits with code 1, explains why in
// its last line of output, and writes no kubeconfig.
func TestControlPlaneReportsStartupErrors(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() }) // not deferred, because the parallel subtests run after this function returns
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	dirInUse := filepath.Join(Shared(t).dir, "data")

	tests := map[string]struct {
		args           []string
		wantInOutput   string // optional
		wantInLastLine string
	}{
		"port in use": {
			args:           []string{"--port", port},
			wantInLastLine: "127.0.0.1:" + port + ": bind: address already in use",
		},
		"unknown flag": {
			args:           []string{"--", "--no-such-flag"},
			wantInOutput:   "unknown flag: --no-such-flag",
			wantInLastLine: "kube-apiserver exited unexpectedly",
		},
		"bad value": {
			args:           []string{"--", "--authorization-mode=Nobody"},
			wantInOutput:   "is not a valid mode",
			wantInLastLine: "kube-apiserver exited unexpectedly",
		},
		"directory in use": {
			args:           []string{"--dir", dirInUse},
			wantInLastLine: "which another control plane may be using",
		},
		"directory missing": {
			args:           []string{"--dir", ""},
			wantInLastLine: "--dir and --kubeconfig are required",
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			kubeconfig := filepath.Join(dir, "kubeconfig")
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			// The arguments of the case come last, so its --dir overrides this valid one.
			args := append([]string{"--dir", filepath.Join(dir, "data"), "--kubeconfig", kubeconfig}, tc.args...)
			out, err := exec.CommandContext(ctx, requireBinary(t), args...).CombinedOutput()

			lines := strings.Split(strings.TrimSpace(string(out)), "\n")
			last := lines[len(lines)-1]
			if err == nil || err.Error() != "exit status 1" {
				t.Errorf("got error %v, want exit status 1", err)
			}
			if !strings.HasPrefix(last, "controlplane: ") || !strings.Contains(last, tc.wantInLastLine) {
				t.Errorf("got last line %q, want a controlplane error that contains %q", last, tc.wantInLastLine)
			}
			if !strings.Contains(string(out), tc.wantInOutput) {
				t.Errorf("got log %q, want %q in it", out, tc.wantInOutput)
			}
			if _, err := os.Stat(kubeconfig); err == nil {
				t.Error("a kubeconfig was written despite the error")
			}
		})
	}
}

// TestControlPlaneRunsUnprivileged verifies that the control plane needs no privileges, writes its kubeconfig only once it
// is ready, and shuts down promptly despite an open watch. If the test runs as root, the control plane runs as "nobody".
func TestControlPlaneRunsUnprivileged(t *testing.T) {
	t.Parallel()
	dir := newUnprivilegedDir(t)

	// Copy the binaries, because other users may not be able to read the cache.
	cacheDir := filepath.Dir(requireBinary(t))
	for _, name := range []string{"controlplane", "etcd", "kube-apiserver"} {
		copyExecutable(t, filepath.Join(cacheDir, name), filepath.Join(dir, name))
	}

	// Start the control plane over a kubeconfig from a previous run.
	binary := filepath.Join(dir, "controlplane")
	kubeconfig := filepath.Join(dir, "kubeconfig")
	if err := os.WriteFile(kubeconfig, []byte("stale"), 0o666); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary, "--dir", filepath.Join(dir, "data"), "--kubeconfig", kubeconfig)
	cmd.Env = []string{"HOME=" + dir, "PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = dropPrivileges(childSysProcAttr())
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	exited := startCommand(t, cmd)

	// The stale kubeconfig must be replaced, and the new one must be complete as soon as it appears.
	var text []byte
	Eventually(t, "the kubeconfig", func() error {
		select {
		case err := <-exited:
			t.Fatalf("the control plane exited: %v; log:\n%s", err, stderr.String())
		default:
		}
		var err error
		text, err = os.ReadFile(kubeconfig)
		if string(text) == "stale" {
			return errors.New("the file is still stale")
		}
		return err
	})
	config, err := clientcmd.RESTConfigFromKubeConfig(text)
	if err != nil {
		t.Fatalf("%v in:\n%s", err, text)
	}
	client, err := dynamic.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}

	// The server must be ready now. The watch stays open during the shutdown.
	watch, err := client.Resource(Nodes).Watch(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatalf("the kubeconfig was written before the server was ready: %v", err)
	}
	defer watch.Stop()
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if want := fmt.Sprintf("ready: %s %s\n", config.Host, kubeconfig); err != nil || line != want {
		t.Errorf("got stdout %q, error %v; want %q", line, err, want)
	}

	// SIGTERM must cause a clean exit that does not wait for the watch.
	start := time.Now()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	err = <-exited
	if err != nil {
		t.Errorf("exited with %v; log:\n%s", err, stderr.String())
	}
	// Shutdown takes 2 s on an idle machine, and a minute if the server waits for the watch.
	if elapsed := time.Since(start); elapsed > 30*time.Second {
		t.Errorf("shutdown took %s", elapsed)
	}
}

// startCommand starts cmd, and returns a channel that receives the result of cmd.Wait. It kills a command that runs for
// too long, so that waiting for the result cannot hang the test.
func startCommand(t *testing.T, cmd *exec.Cmd) <-chan error {
	t.Helper()
	exited, err := startOnLockedThread(cmd)
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(startTimeout+stopTimeout, func() { cmd.Process.Kill() })
	return exited
}

func copyExecutable(t *testing.T, from, to string) {
	t.Helper()
	data, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	writeExecutable(t, to, data)
}

// TestControlPlaneStopsCleanlyDuringStartup verifies that the control plane exits with code 0 if it receives SIGTERM while
// kube-apiserver is still starting.
func TestControlPlaneStopsCleanlyDuringStartup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cmd := exec.Command(requireBinary(t), "--dir", filepath.Join(dir, "data"), "--kubeconfig", filepath.Join(dir, "kubeconfig"))
	cmd.SysProcAttr = childSysProcAttr()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	exited := startCommand(t, cmd)

	// kube-apiserver generates its certificate early during startup.
	Eventually(t, "startup to begin", func() error {
		_, err := os.Stat(filepath.Join(dir, "data", "certs", "apiserver.key"))
		return err
	})
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := <-exited; err != nil {
		t.Errorf("exited with %v; log:\n%s", err, stderr.String())
	}
}

// TestStopAndRestart verifies that a stopped server refuses connections, and that a restart preserves its address,
// credentials, data and flags.
func TestStopAndRestart(t *testing.T) {
	t.Parallel()
	s := Start(t, "--event-ttl=2h") // an arbitrary flag, to look for after the restart
	s.CreateNode(t, "n", nil)
	uid := s.Get(t, Nodes, "", "n").GetUID()
	before := s.Config()

	s.Stop(t)
	_, err := s.Dynamic().Resource(Nodes).Get(t.Context(), "n", metav1.GetOptions{})
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("while stopped: got error %v, want connection refused", err)
	}

	s.Restart(t)
	after := s.Config()
	sameCredentials := after.BearerToken == before.BearerToken && bytes.Equal(after.CAData, before.CAData)
	if after.Host != before.Host || !sameCredentials {
		t.Error("address or credentials changed")
	}

	// A client with the old configuration can read the same Node.
	client, err := dynamic.NewForConfig(before)
	if err != nil {
		t.Fatal(err)
	}
	node, err := client.Resource(Nodes).Get(t.Context(), "n", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if node.GetUID() != uid {
		t.Errorf("got UID %s, want %s", node.GetUID(), uid)
	}
	if flags := readCommandLine(t, s.PID()); !strings.Contains(flags, "--event-ttl=2h") {
		t.Errorf("restarted as %q, without its flags", flags)
	}
}

// crashEnv selects how TestCrashHelper ends: "panic", "fail" or "hang".
const crashEnv = "UNSTALE_TEST_CRASH"

// TestCrashHelper is the child process of TestServerExitsWithTestProcess. It starts a control plane, and prints the
// server's PID and directory for the parent. The environment variable crashEnv then selects how the child ends. Without
// that variable, the test does nothing.
func TestCrashHelper(t *testing.T) {
	mode := os.Getenv(crashEnv)
	if mode == "" {
		return
	}
	s := Shared(t)
	fmt.Printf("control plane %d in %s\n", s.PID(), s.dir)
	switch mode {
	case "panic":
		panic("simulated failure")
	case "fail":
		t.Error("simulated failure")
	case "hang":
		<-t.Context().Done() // until the parent kills this process
	}
}

// TestServerExitsWithTestProcess verifies that a test process leaks neither the API server nor the data directory when
// the process panics, is killed or fails. A crashed process cannot remove its own directory, so the next test process
// must remove the directory.
func TestServerExitsWithTestProcess(t *testing.T) {
	framework.SkipIfShort(t, "requires an API server")
	t.Parallel()
	tempDir := t.TempDir() // otherwise concurrent tests would remove the leaked directories

	var previousDir string
	// Run three test processes in turn. The first panics, and the second hangs until it is killed. Each of these two
	// leaves its directory for the next process to remove. The third process fails without crashing.
	for _, mode := range []string{"panic", "hang", "fail"} {
		pid, dir := runCrashHelper(t, mode, tempDir)
		Eventually(t, mode+": the control plane to exit", func() error {
			if isRunning(pid) {
				return errors.New("still running")
			}
			return nil
		})
		if previousDir != "" {
			if _, err := os.Stat(previousDir); err == nil {
				t.Errorf("%s: the directory %s of the previous crash was not removed", mode, previousDir)
			}
		}
		previousDir = dir
	}

	// The last process failed without crashing, so it must have removed its own directory.
	if _, err := os.Stat(previousDir); err == nil {
		t.Errorf("the directory %s of a failed test was not removed", previousDir)
	}
}

// runCrashHelper runs TestCrashHelper in a child process, and waits for the child to fail. It returns the PID and the
// data directory of the child's API server. The child uses tempDir as its TMPDIR. The mode selects how the child ends:
//   - "panic": the child panics.
//   - "fail": the child reports a test error.
//   - "hang": the child blocks until runCrashHelper kills it.
func runCrashHelper(t *testing.T, mode, tempDir string) (serverPID int, dataDir string) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestCrashHelper$")
	cmd.Env = append(os.Environ(), crashEnv+"="+mode, "TMPDIR="+tempDir)
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	output := bufio.NewReader(stdout)
	line, readErr := output.ReadString('\n')
	if _, err := fmt.Sscanf(line, "control plane %d in %s\n", &serverPID, &dataDir); err != nil {
		t.Fatalf("%s: got line %q, error %v", mode, line, readErr)
	}

	if mode == "hang" {
		cmd.Process.Kill()
	}
	io.Copy(io.Discard, output)
	if err := cmd.Wait(); err == nil {
		t.Errorf("%s: the child test unexpectedly passed", mode)
	}
	return serverPID, dataDir
}

func isRunning(pid int) bool {
	// A zombie has an empty command line.
	line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
	return err == nil && len(line) > 0
}

// readCommandLine returns the arguments of a process, separated by spaces instead of the NUL bytes that /proc uses.
func readCommandLine(t *testing.T, pid int) string {
	t.Helper()
	line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	return string(bytes.ReplaceAll(line, []byte{0}, []byte(" ")))
}

// newUnprivilegedDir returns a temporary directory that a process with dropPrivileges can write to.
func newUnprivilegedDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "unstale-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if os.Getuid() == 0 {
		if err := os.Chown(dir, nobodyID, nobodyID); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

const nobodyID = 65534

// dropPrivileges makes a child process run as the user "nobody" if the test runs as root.
func dropPrivileges(attributes *syscall.SysProcAttr) *syscall.SysProcAttr {
	if os.Getuid() == 0 {
		attributes.Credential = &syscall.Credential{Uid: nobodyID, Gid: nobodyID}
	}
	return attributes
}

// fatalRecorder records the message of Fatal instead of failing the test. Like testing.T, it exits the goroutine.
type fatalRecorder struct {
	testing.TB
	message string
}

func (r *fatalRecorder) Fatal(args ...any) {
	r.message = fmt.Sprint(args...)
	runtime.Goexit()
}

// captureFatal calls fn and returns the message that it passes to Fatal, or "" if it does not call Fatal. fn runs in its
// own goroutine, because Fatal exits it.
func captureFatal(t *testing.T, fn func(testing.TB)) string {
	recorder := &fatalRecorder{TB: t}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		fn(recorder)
	}()
	<-exited
	return recorder.message
}

// TestSharedServerCannotBeStopped verifies that Stop and Restart fail a test that calls them on the shared server.
func TestSharedServerCannotBeStopped(t *testing.T) {
	t.Parallel()
	s := Shared(t)
	methods := map[string]func(testing.TB){"Stop": s.Stop, "Restart": s.Restart}
	for name, method := range methods {
		message := captureFatal(t, method)
		if !strings.Contains(message, "the shared server") {
			t.Errorf("%s: got message %q, want one about the shared server", name, message)
		}
	}
}

// TestMissingBinary verifies that the error from Launch tells the user how to fix a missing control plane binary.
func TestMissingBinary(t *testing.T) {
	framework.SkipIfShort(t, "runs a shell script")

	// No binary is configured, and the cache is empty.
	t.Setenv(binaryEnv, "")
	t.Setenv("UNSTALE_CACHE", t.TempDir())
	if _, err := Launch(); err == nil || !strings.Contains(err.Error(), "build it first with `make controlplane`") {
		t.Errorf("got error %v, want one with build instructions", err)
	}

	// The configured binary does not exist.
	t.Setenv(binaryEnv, "/no/such/binary")
	if _, err := Launch(); err == nil || !strings.Contains(err.Error(), binaryEnv) {
		t.Errorf("got error %v, want one that names %s", err, binaryEnv)
	}
}

// TestLaunchWithoutPIDFile verifies that Launch returns an error if the control plane is ready but has no PID file.
func TestLaunchWithoutPIDFile(t *testing.T) {
	framework.SkipIfShort(t, "runs a shell script")
	stub := filepath.Join(t.TempDir(), "controlplane")
	writeScript(t, stub, `until [ "$1" = --kubeconfig ]; do shift; done; touch "$2"; exec sleep 60`)
	t.Setenv(binaryEnv, stub)
	if _, err := Launch(); err == nil || !strings.Contains(err.Error(), "read the API server's PID") {
		t.Errorf("got error %v, want one about the PID", err)
	}
}
