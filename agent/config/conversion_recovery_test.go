package config

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// TestRecoveryOptions verifies the conversion of the nodeRecovery section, including the top-level settings that it
// inherits.
func TestRecoveryOptions(t *testing.T) {
	cfg := mustParse(t, `
enforce: [nodeRecovery]
nodeRecovery:
  confirm: Label
  label: example.com/opt-in
  maxUnhealthy: 25%
  taint: {after: 2m, nodeSelector: {a: b}}
  prune: {after: 10m, minReadyEtcdMembers: 0}
  infrastructure:
  - resource: {group: metal3.io, version: v1, resource: hosts}
    namespace: metal
    match: {providerID: spec.id}
`)
	framework.Equal(t, cfg.RecoveryOptions("test"), noderecovery.Options{
		Policy: noderecovery.Policy{
			TaintAfter:     2 * time.Minute,
			ConfirmByLabel: true,
			TaintSelector:  map[string]string{"a": "b"},
			PruneAfter:     10 * time.Minute,
			Label:          "example.com/opt-in",
			MaxUnhealthy:   25,
		},
		Mode:     status.Enforce,
		Report:   "unstale",       // the default of report.name
		Interval: 5 * time.Minute, // the default of sweepInterval
		Infrastructure: []noderecovery.InfrastructureSource{{
			Resource:   schema.GroupVersionResource{Group: "metal3.io", Version: "v1", Resource: "hosts"},
			Namespace:  "metal",
			ProviderID: document.FieldPath{"spec", "id"},
		}},
	})
}

// TestRecoveryIsDisabledByDefault verifies that an empty nodeRecovery section neither taints nor deletes Nodes. A delay
// of 0 disables the action.
func TestRecoveryIsDisabledByDefault(t *testing.T) {
	policy := mustParse(t, "nodeRecovery: {}").RecoveryOptions("test").Policy
	if policy.TaintAfter != 0 || policy.PruneAfter != 0 {
		t.Errorf("TaintAfter = %s, PruneAfter = %s, want 0 for both", policy.TaintAfter, policy.PruneAfter)
	}
}

// TestKubeconfigIsLoadedLazily checks that a missing kubeconfig file is an error only when a client is created.
func TestKubeconfigIsLoadedLazily(t *testing.T) {
	opts := mustParse(t, `
nodeRecovery:
  clusterAPI: {kubeconfig: /nonexistent/management}
  infrastructure:
  - {resource: {version: v1, resource: hosts}, match: {providerID: spec.id}, kubeconfig: /nonexistent/hosts}
`).RecoveryOptions("test")
	// Machines creates the client for clusterAPI, and Open creates the client for an infrastructure source.
	for path, newClient := range map[string]func() (*kube.Client, error){
		"/nonexistent/management": opts.Machines,
		"/nonexistent/hosts":      opts.Infrastructure[0].Open,
	} {
		if _, err := newClient(); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("error = %v, want it to contain %s", err, path)
		}
	}
}

// TestSharedRecoverySettingsAreNotIgnored verifies that an action rejects the settings that govern both actions.
func TestSharedRecoverySettingsAreNotIgnored(t *testing.T) {
	for _, action := range []string{"taint", "prune"} {
		for key, value := range map[string]string{"confirm": "Label", "label": "a/b", "maxUnhealthy": "10%"} {
			_, err := Parse(fmt.Appendf(nil, "{apiVersion: %s, kind: %s, nodeRecovery: {%s: {%s: %s}}}", APIVersion, Kind, action, key, value))
			want := fmt.Sprintf("nodeRecovery.%s.%s: Forbidden: unknown field; did you mean nodeRecovery.%[2]s?", action, key)
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got error %v, want %q", err, want)
			}
		}
	}
}
