package config

import (
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/test/framework"
)

// The configuration says what the Recovery does, and a kubeconfig that is not there is reported when it is needed, not
// before.
func TestRecoveryOptions(t *testing.T) {
	c := mustParse(t, `mode: Enforce
nodeRecovery:
  taint: {after: 2m, confirm: Label, nodeSelector: {a: b}}
  prune: {after: 10m, label: x/y, minReadyEtcdMembers: 0, maxUnhealthy: 25%, interval: 2m}
  clusterAPI: {kubeconfig: /nonexistent/management}
  infrastructure:
  - {name: hosts, resource: {group: metal3.io, version: v1, resource: hosts}, namespace: n, match: {providerID: spec.id}}
  - {name: others, resource: {version: v1, resource: others}, match: {annotation: a/b}, kubeconfig: /nonexistent/other}`)
	o := c.RecoveryOptions("test")
	framework.Equal(t, o.Policy, noderecovery.Policy{
		TaintAfter: 2 * time.Minute, PruneAfter: 10 * time.Minute, ConfirmByLabel: true,
		TaintSelector: map[string]string{"a": "b"}, Label: "x/y",
		MaxUnhealthy: 25, PruneInterval: 2 * time.Minute,
	})
	if o.Report != "unstale" || o.Interval != 5*time.Minute || o.Mode != status.Enforce || len(o.Infrastructure) != 2 {
		t.Errorf("%+v", o)
	}
	if i := o.Infrastructure[0]; i.Open != nil || i.Name != "hosts" || i.Namespace != "n" ||
		i.ProviderID.String() != "spec.id" || i.Resource.Resource != "hosts" {
		t.Errorf("%+v", i)
	}
	for _, open := range []func() (*kube.Client, error){o.Machines, o.Infrastructure[1].Open} {
		if _, err := open(); err == nil || !strings.Contains(err.Error(), "/nonexistent/") {
			t.Error(err)
		}
	}
	if off := mustParse(t, "nodeRecovery: {}").RecoveryOptions(""); off.Policy.TaintAfter != 0 ||
		off.Policy.PruneAfter != 0 || off.Machines != nil {
		t.Errorf("%+v", off)
	}
}
