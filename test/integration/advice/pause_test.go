//go:build linux && advice

package advice

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/deploy"
)

// TestPauseCommand pastes the command with which status offers to pause node recovery.
func TestPauseCommand(t *testing.T) {
	server := startServer(t)
	server.Install(t, deploy.SweepReportCRD+deploy.RemovalCRD)
	server.Apply(t, "", deploy.SweepReport)
	server.PatchStatus(t, reports, "", v1alpha1.DefaultReportName, fmt.Sprintf(`{"status": {"lastHeartbeatTime": %[1]q,
		"conditions": [{"type": "Ready", "status": "True", "reason": "OK", "message": "", "lastTransitionTime": %[1]q}],
		"targets": [{"name": "nodeRecovery", "upcoming": [{"node": "dead", "action": "Taint"}]}]}}`, ago(0)))

	cmd := exec.Command(os.Args[0], "status", "--output=json")
	cmd.Env = append(os.Environ(), runCLIEnv+"=1")
	out, err := cmd.Output()
	must(t, err)
	var status printer.Status
	must(t, json.Unmarshal(out, &status))
	if out, err := exec.Command("sh", "-c", status.Recovery.PauseCommand).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", status.Recovery.PauseCommand, err, out)
	}
	if _, ok := server.Get(t, reports, "", v1alpha1.DefaultReportName).GetAnnotations()[v1alpha1.PausedAnnotation]; !ok {
		t.Errorf("%q did not pause node recovery", status.Recovery.PauseCommand)
	}
}
