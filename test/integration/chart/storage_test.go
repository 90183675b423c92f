//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestAgentsKeepOwnersOfStorage runs an agent with only the chart's permissions. One of its targets replaces a preset's, and an
// operator whose objects the agent may not list owns another claim.
func TestAgentsKeepOwnersOfStorage(t *testing.T) {
	c := &cluster{Server: apiserver.Start(t)}
	createNamespaces(t, c.Server, "unstale", "kube-node-lease", "here")
	c.CreateNodes(t, "agent")
	local, global := apiserver.CRD{Group: "local.test"}, apiserver.CRD{Group: "global.test", ClusterScoped: true}
	database := apiserver.CRD{Group: "database.test"}
	for _, crd := range []apiserver.CRD{local, global, database} {
		c.Install(t, crd.YAML())
	}

	create := func(namespace, apiVersion, kind, name, owner, spec string) (ref string) {
		obj := c.Apply(t, namespace, fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s, ownerReferences: [%s]}, spec: {%s}}",
			apiVersion, kind, name, owner, spec))[0]
		return fmt.Sprintf("{apiVersion: %s, kind: %s, name: %s, uid: %s}", apiVersion, kind, name, obj.GetUID())
	}
	namespaces := map[string]string{local.Group: "here", database.Group: "here"}
	widget := func(crd apiserver.CRD, name string) string {
		return create(namespaces[crd.Group], crd.Group+"/v1", "Widget", name, "", "")
	}
	claim := func(namespace, name, owner string) {
		create(namespace, "v1", "PersistentVolumeClaim", name, owner, "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}")
	}
	claim("here", "direct", widget(local, "claim"))
	claim("here", "indirect", create("here", "apps/v1", "StatefulSet", "db", widget(local, "set"),
		"selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: none}]}}"))
	create("", "v1", "PersistentVolume", "disk", widget(global, "volume"), "accessModes: [ReadWriteOnce], capacity: {storage: 1}, hostPath: {path: /d}")
	create("", "v1", "Namespace", "site", widget(global, "namespace"), "")
	claim("site", "data", "")
	claim("here", "unrelated", widget(database, "db"))
	widget(local, "nothing")
	widget(global, "nothing")

	runHelmScript(t, c.Server, `helm install unstale CHART --namespace unstale --set-json 'config={"presets": ["volcano"], "enforce": ["*"],
  "gracePeriod": "1s", "sweepInterval": "2s", "objects": [
  {"name": "local", "resource": {"group": "local.test", "version": "v1", "resource": "widgets"}, "namespace": "here", "nodeName": {"name": {}}, "trusted": true},
  {"name": "volcano-numatopologies", "resource": {"group": "global.test", "version": "v1", "resource": "widgets"}, "nodeName": {"name": {}}, "trusted": true}]}'`)
	waitForRBAC(t, c.Server)
	manifest, err := runHelm(t, c.Server, "unstale", "get", "manifest", "unstale")
	if err != nil {
		t.Fatal(err)
	}
	c.objects = decodeObjects(t, manifest)
	c.config = parseAgentConfig(t, c.objects)
	defer c.startAgents(t, "agent")()

	apiserver.Eventually(t, "only the owners of storage to remain", func() error {
		var report v1alpha1.SweepReport
		if err := json.Unmarshal(c.GetJSON(t, reportPath), &report); err != nil {
			return err
		}
		got := map[string]string{}
		for _, target := range report.Status.Targets {
			got[target.Name] = fmt.Sprintf("%s, %d blocked, %d stale", target.State, target.Blocked, target.Stale)
		}
		const result = "OK, 2 blocked, 0 stale"
		if want := map[string]string{"local": result, "volcano-numatopologies": result}; !maps.Equal(got, want) {
			return fmt.Errorf("got %v, want %v, in %+v", got, want, report.Status)
		}
		return nil
	})
	for _, target := range []struct {
		crd  apiserver.CRD
		kept string
	}{{local, "claim set"}, {global, "volume namespace"}} {
		namespace := namespaces[target.crd.Group]
		framework.Equal(t, c.Exists(t, target.crd.GVR(), namespace, "nothing"), false)
		for name := range strings.FieldsSeq(target.kept) {
			framework.Equal(t, c.Exists(t, target.crd.GVR(), namespace, name), true)
		}
	}
}
