package chart

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// members are the nodes whose agents live.
type members map[string]bool

func (m members) Alive(name string) bool                   { return m[name] }
func (m members) Ping(_ context.Context, name string) bool { return m[name] }
func (m members) Departed() []string                       { return nil }

// A pruner with the chart's rights, and its policies in force, does all its work: it taints Nodes that stay Unknown,
// takes the taint off one that is back, and deletes the other. Its clock is the test's.
func TestPruner(t *testing.T) {
	c := install(t, apiserver.Shared(t), values(usual, strictPolicies))
	own, dead, back := apiserver.Unique("own"), apiserver.Unique("dead"), apiserver.Unique("back")
	opted := map[string]string{"unstale.dev/removable": "true"}
	ready := func(name, is string) {
		t.Helper()
		c.PatchStatus(t, apiserver.Nodes, "", name,
			fmt.Sprintf(`{"status":{"conditions":[{"type":"Ready","status":%q,"lastTransitionTime":%q}]}}`,
				is, time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}
	c.CreateNode(t, own, map[string]string{"node-role.kubernetes.io/control-plane": ""})
	ready(own, "True")
	for _, name := range []string{dead, back} {
		c.CreateNode(t, name, opted)
		ready(name, "Unknown")
	}

	api := c.token(t, "unstale-pruner", own)
	// the server knows of the rights
	try{"GET", "/apis/storage.k8s.io/v1/volumeattachments", ""}.expect(t, api, 200, "")
	try{"GET", "/apis/unstale.dev/v1alpha1/sweepreports/unstale", ""}.expect(t, api, 200, "")
	try{"GET", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/" + dead, ""}.expect(t, api, 404, "")
	client, err := kube.NewClient(api, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	options := c.config.RecoveryOptions("unstale-test")
	live := members{own: true}
	options.Self, options.Members = own, live
	recovery := noderecovery.New(options, client, zap.NewNop())
	now := time.Now()
	recovery.Now = func() time.Time { return now }
	until := func(what string, done func() error) {
		t.Helper()
		apiserver.Eventually(t, what, func() error {
			now = now.Add(20 * time.Second)
			if report, whole := recovery.Reconcile(t.Context()); whole && report.State != status.OK {
				t.Fatalf("%s: %s", report.State, report.Message)
			}
			return done()
		})
	}
	tainted := func(name string) bool {
		return strings.Contains(fmt.Sprint(c.Get(t, apiserver.Nodes, "", name).Object["spec"]), "value:unstale")
	}
	until("the taints", func() error {
		if !tainted(dead) || !tainted(back) {
			return errors.New("not both")
		}
		return nil
	})
	ready(back, "True")
	live[back] = true
	until("the end of one Node, and of the other's taint", func() error {
		if c.Exists(t, apiserver.Nodes, "", dead) || tainted(back) {
			return errors.New("not yet")
		}
		return nil
	})
}
