package app

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestCompletion(t *testing.T) {
	f := newFixture(t, "presets: [kserve]")
	complete := func(args ...string) result {
		t.Helper()
		cmd := newCommand(t, append([]string{"__complete"}, args...)...)
		cmd.Env = append(cmd.Env, "KUBECONFIG="+f.kubeconfig)
		return runCommand(t, cmd)
	}
	crd := f.installWidgets()
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "nri", Result: v1alpha1.Result{StaleNames: []string{"gone-b", "$(reboot)"}}})
	f.setDeletedNodes(time.Minute, "gone-a")
	f.nameConfigInReport(f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config)))

	complete("plan", "--context", "").expect(t, exitOK, "test\n")
	complete("plan", "-n", f.namespace).expect(t, exitOK, f.namespace+"\n")
	complete("status", "").expect(t, exitOK, f.namespace+"\n")
	complete("scan", "--exclude", "").expect(t, exitOK, "widgets."+crd.Group+"\n")
	for _, args := range [][]string{{"why", ""}, {"sweep", "--node", ""}, {"undo", "--node", ""}} {
		complete(args...).expect(t, exitOK, f.nodes[0]+"\n", f.nodes[1]+"\n", "gone-a\n", "gone-b\n").expectAbsent(t, "reboot")
	}
	complete("why", "gone-a", "").expect(t, exitOK).expectAbsent(t, "gone-b")

	complete("plan", "n").expect(t, exitOK, "nri-plugins\n", "nri\n").expectAbsent(t, "kured")
	complete("sweep", "n").expect(t, exitOK, "nri-plugins\n").expectAbsent(t, "nri\n")
	complete("sweep", "--config", f.config, "").expect(t, exitOK, "kserve\n", "nri\n").expectAbsent(t, "nri-plugins")

	f.proxy.SetFault(apiserver.OnEach(forbiddenFault("list", "anything")))
	complete("plan", "n").expect(t, exitOK, "nri-plugins\n").expectAbsent(t, "forbidden")
	f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Before: func(r *http.Request) { <-r.Context().Done() }}))
	complete("plan", "n").expect(t, exitOK, "nri-plugins\n")
}

// TestCompletionHelpLinksThePlugin runs the commands in the help, next to a plugin that is itself a link, as krew installs it.
func TestCompletionHelpLinksThePlugin(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the commands are for a POSIX shell")
	}
	t.Parallel()
	self, err := os.Executable()
	bin := t.TempDir()
	if err == nil {
		err = os.Symlink(self, filepath.Join(bin, "kubectl-unstale"))
	}
	if err != nil {
		t.Fatal(err)
	}
	runCLI(t, "completion", "zsh", "--help").expect(t, exitOK, "kubectl_complete-unstale")
	help := runCLI(t, "completion", "--help").expect(t, exitOK).stdout
	script := strings.Join(regexp.MustCompile(`(?m)^  (cd|ln) .*`).FindAllString(help, -1), " &&")

	cmd := exec.CommandContext(t.Context(), "sh", "-c", script+" && cd / && kubectl_complete-unstale sw")
	cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), programEnv + "=kubectl_complete-unstale"}
	runCommand(t, cmd).expect(t, exitOK, "sweep\t")
}
