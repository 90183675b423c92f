package app

import (
	"encoding/json"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const hostile = "x\x7f\x1b[2J\u009b2J\u202e\U000e0001'$(id)\r\nINJECTED"

// TestHostileData runs every command that prints data from the cluster or an undo file, in every format. The data has
// control characters and deep nesting. TestUntrustedTextIsEscaped in package printer covers each single field.
func TestHostileData(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the scan reads the whole cluster
	run := func(args ...string) result {
		t.Helper()
		cmd := newCommand(t, append(args, "--kubeconfig", f.kubeconfig, "-v=6")...)
		r := runCommand(t, cmd)
		out := r.stdout + "\n" + r.stderr
		isUnprintable := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
		if len(out) > 500000 || strings.ContainsFunc(out, isUnprintable) || regexp.MustCompile(`\n *INJECTED`).MatchString(out) {
			t.Errorf("%q printed %d bytes: %.3000q", args, len(out), out)
		}
		return r
	}

	var deep any = hostile
	for range 600 {
		deep = map[string]any{"child": deep, "node": "gone-1"}
	}
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "main", "spec: {}")
	f.server.SetStatus(t, crd.GVR(), f.namespace, "main", map[string]any{
		"nodes": map[string]any{f.nodes[0]: 1, f.nodes[1]: 1, hostile: "gone-1", "gone-1": hostile, "gone-2": deep},
		"deep":  deep,
	})
	f.setReport(hostile, 0, map[string]any{"name": hostile, "state": hostile, "message": hostile}, map[string]any{"name": "w", "mode": hostile},
		map[string]any{"name": "r", "mode": "Report", "staleNames": []string{hostile}})
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"mode": `+string(document.Quote(hostile))+`,
		"kernelTables": {`+string(document.Quote(hostile))+`: `+string(document.Quote(hostile))+`},
		"conditions": [{"type": "Ready", "status": "True", "reason": "OK", "message": "", "lastTransitionTime": "`+time.Now().Format(time.RFC3339)+`"}]}}`)
	f.configure("entries:\n" + f.widgetTarget(crd, "w", "paths: [{path: status.nodes}]"))
	config := "--config=" + f.config

	readers := [][]string{{}, {"plan", config}, {"why", "gone-1", config}, {"status"}, {"sweep", "--dry-run", config}}
	for _, args := range readers {
		for _, format := range []string{"text", "json", "yaml"} {
			run(append(args, "-o", format)...).expect(t, exitOK)
		}
	}
	run("plan", config, "-o", "wide").expect(t, exitOK, "INJECTED")
	run(config, "-o", "wide").expect(t, exitOK, "INJECTED")
	run("plan", config, "-o", "name").expect(t, exitOK)
	run("init", "widgets."+crd.Group).expect(t, exitOK, "INJECTED")
	run("init", "widgets."+crd.Group, "-o", "json").expect(t, exitOK)

	var summary printer.Status
	if err := yaml.Unmarshal([]byte(run("status", "-o", "yaml").stdout), &summary); err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, summary.Report.Mode, hostile)

	records := run("sweep", "--yes", "--undo-file=-", config).expect(t, exitOK, "Removed 2 of 2").stdout
	quoted, _ := json.Marshal(hostile)
	forged := strings.NewReplacer(`"gone-2"`, string(quoted), `"main"`, string(quoted), `"status.nodes"`, string(quoted)).Replace(records)
	for _, format := range []string{"text", "json", "yaml"} {
		run("undo", writeFile(t, records), "--dry-run", config, "-o", format).expect(t, exitOK, "INJECTED")
		run("undo", writeFile(t, forged), "--dry-run", config, "-o", format)
	}
	run("undo", writeFile(t, records), "--yes", "--node=gone-1", config).expect(t, exitOK)
	framework.Equal(t, f.getWidget(crd, "main").Object["status"].(map[string]any)["nodes"].(map[string]any)["gone-1"], any(hostile))

	// A webhook or a proxy chooses the text of an error.
	f.proxy.SetFault(apiserver.OnEach(apiserver.StatusFault(http.StatusBadRequest, metav1.StatusReasonBadRequest, hostile)))
	for _, args := range append(readers, []string{"init", "widgets"}, []string{"untaint"}, []string{"undo", writeFile(t, records)}) {
		run(args...).expect(t, exitFailed)
	}
}

// TestSuggestedCommandsAreSafe verifies that a shell takes a printed word literally, even after it was escaped.
func TestSuggestedCommandsAreSafe(t *testing.T) {
	out, err := exec.Command("sh", "-c", printer.Sprintf("printf %%s %s", shellQuote(hostile))).Output()
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, string(out), document.Printable(hostile))
}
