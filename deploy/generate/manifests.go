package main

import (
	"bytes"
	"fmt"
	"os/exec"
	"regexp"
	"strings"

	"github.com/unstale/unstale/deploy"
)

// helmLabels matches the labels that mark an object as managed by Helm.
var helmLabels = regexp.MustCompile(`(?m)^ +(app\.kubernetes\.io/managed-by|helm\.sh/chart): .*\n`)

// renderManifests renders the chart with two presets, so that the result is short enough to review.
func renderManifests(helm string) (map[string][]byte, error) {
	const command = "template unstale " + chartDir + " --namespace unstale --kube-version 1.30.0 --no-hooks"
	const presets = "config.presets={kured,nri-plugins}"
	const header = yamlHeader + `#
# This is the Helm chart with the presets kured and nri-plugins. It enforces nothing, so its agents only report what is stale.
# To render it for other presets, name them in this command, and run it in a clone of https://github.com/unstale/unstale:
#
#   helm ` + command + ` \
#     --set '` + presets + `'
`
	args := append(strings.Fields(command), "--set", presets)

	var stderr bytes.Buffer
	cmd := exec.Command(helm, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("helm %s: %w: %s", strings.Join(args, " "), err, stderr.Bytes())
	}

	return map[string][]byte{
		"setup.yaml":   []byte(yamlHeader + namespaceYAML + "---\n" + deploy.SweepReportCRD + deploy.RemovalCRD),
		"unstale.yaml": append([]byte(header), helmLabels.ReplaceAll(out, nil)...),
	}, nil
}

// namespaceYAML uses the privileged Pod Security level, because agents run in the host network.
const namespaceYAML = `apiVersion: v1
kind: Namespace
metadata:
  name: unstale
  labels:
    pod-security.kubernetes.io/enforce: privileged
`
