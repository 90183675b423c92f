package app

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var volumeAttachments = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments"}

// applyStorage creates storage for the deleted nodes lost-1 and lost-2, and similar storage that is still usable. It
// returns a label selector that matches these objects, but neither the fixture's policy nor the objects of other tests.
func (f *fixture) applyStorage() (selector string) {
	live := apiserver.Unique("node")
	hostname := apiserver.Unique("rack")
	f.createNodeWithHostname(live, hostname)
	f.applyAttachments(live)
	f.applyVolumes(hostname)
	f.applyClaimsAndPods(live)
	return "test=" + f.namespace
}

// applyLabeled applies an object, and labels it so that the fixture's proxy lists it and the selector from applyStorage matches.
// The last two arguments add metadata fields and top-level fields, in YAML flow style.
func (f *fixture) applyLabeled(apiVersion, kind, name, metadata, fields string) {
	f.Helper()
	const format = "{apiVersion: %s, kind: %s, metadata: {name: %s, labels: {test: %s}, %s}, %s}"
	f.server.Apply(f.T, f.namespace, fmt.Sprintf(format, apiVersion, kind, name, f.namespace, metadata, fields))
}

// applyAttachments creates a VolumeAttachment for liveNode, one for lost-1, and one for lost-2 whose deletion is stuck.
func (f *fixture) applyAttachments(liveNode string) {
	applyAttachment := func(name, node, status string) {
		name = f.namespace + "-" + name
		spec := fmt.Sprintf("attacher: disks.example.com, nodeName: %s, source: {persistentVolumeName: %s}", node, name)
		fields := fmt.Sprintf("spec: {%s}, status: {attached: true, %s}", spec, status)
		f.applyLabeled("storage.k8s.io/v1", "VolumeAttachment", name, "finalizers: [external-attacher/disks-example-com]", fields)
	}
	applyAttachment("live", liveNode, "")
	applyAttachment("disk", "lost-1", "")
	applyAttachment("stuck", "lost-2", "detachError: {message: instance not found}")

	// The finalizer keeps the attachment in deletion.
	err := f.server.Dynamic().Resource(volumeAttachments).Delete(f.Context(), f.namespace+"-stuck", metav1.DeleteOptions{})
	if err != nil {
		f.Fatal(err)
	}
}

// applyVolumes creates PersistentVolumes with different node affinities. liveHostname is the hostname label of an
// existing Node.
func (f *fixture) applyVolumes(liveHostname string) {
	const hostnameLabel = "kubernetes.io/hostname"
	for _, volume := range []struct {
		name, claim, phase string
		label, value       string // the node affinity, if label is set
	}{
		// The node affinities of these three are no problem: there is none, it matches a Node, or it selects a zone.
		{name: "disk", claim: "web", phase: "Bound"},
		{name: "live", claim: "db-0", phase: "Bound", label: hostnameLabel, value: liveHostname},
		{name: "zonal", claim: "batch", phase: "Bound", label: "topology.kubernetes.io/zone", value: "scaled-to-zero"},
		// These two are pinned to deleted nodes.
		{name: "local", claim: "db-1", phase: "Bound", label: hostnameLabel, value: "lost-1"},
		{name: "released", claim: "db-0", phase: "Released", label: hostnameLabel, value: "lost-2"},
		// The Node exists, but lacks the label.
		{name: "unlabeled", claim: "db-2", phase: "Bound", label: "topology.topolvm.io/node", value: f.nodes[0]},
	} {
		spec := "capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}"
		spec += fmt.Sprintf(", claimRef: {namespace: %s, name: %s}", f.namespace, volume.claim)
		if volume.label != "" {
			expression := fmt.Sprintf("{key: %s, operator: In, values: [%s]}", volume.label, volume.value)
			spec += ", nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [" + expression + "]}]}}"
		}
		// Every volume names a deleted node in a provisioner's annotation, which alone must not cause a finding.
		const metadata = "annotations: {local.path.provisioner/selected-node: lost-1}"
		fields := fmt.Sprintf("spec: {%s}, status: {phase: %s}", spec, volume.phase)
		f.applyLabeled("v1", "PersistentVolume", f.namespace+"-"+volume.name, metadata, fields)
	}
}

// applyClaimsAndPods creates a bound claim, unbound claims for liveNode and lost-2, and pods that use claims. The
// claims db-0, db-1 and batch are not created; they exist only in the claimRef of the volumes from applyVolumes.
func (f *fixture) applyClaimsAndPods(liveNode string) {
	const claimSpec = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}"
	applyClaim := func(name, selectedNode, spec string) {
		metadata := "annotations: {volume.kubernetes.io/selected-node: " + selectedNode + "}"
		f.applyLabeled("v1", "PersistentVolumeClaim", name, metadata, "spec: {"+claimSpec+", "+spec+"}")
	}
	applyClaim("web", "lost-1", "volumeName: "+f.namespace+"-disk")
	applyClaim("provisioning", liveNode, "")
	applyClaim("job-data", "lost-2", "")

	applyPod := func(name, volumeSource, phase string) {
		const format = "spec: {containers: [{name: c, image: none}], volumes: [{name: data, %s}]}, status: {phase: %s}"
		f.applyLabeled("v1", "Pod", name, "", fmt.Sprintf(format, volumeSource, phase))
	}
	for _, name := range []string{"web", "db-0", "db-1", "batch", "provisioning"} {
		applyPod(name, "persistentVolumeClaim: {claimName: "+name+"}", "Pending")
	}
	// This pod shares the claim db-1, but must not be reported, because it is not Pending.
	applyPod("backup", "persistentVolumeClaim: {claimName: db-1}", "Succeeded")
	// The claim of an ephemeral volume is named after the pod and the volume: job-data.
	applyPod("job", "ephemeral: {volumeClaimTemplate: {spec: {"+claimSpec+"}}}", "Pending")
}

// summarizeStorage returns the names of the findings without the fixture's namespace, each followed by its Pending pods
// in brackets, as in "disk[web] stuck[]".
func (f *fixture) summarizeStorage(findings []storage.Finding) string {
	var parts []string
	for _, finding := range findings {
		parts = append(parts, fmt.Sprint(finding.Name, finding.PendingPods))
	}
	return strings.NewReplacer(f.namespace+"-", "", f.namespace+"/", "").Replace(strings.Join(parts, " "))
}

// TestStorageIsReported verifies that scan and why report the storage that depends on deleted nodes and the pods that
// it keeps Pending, without changing anything.
func TestStorageIsReported(t *testing.T) {
	f := newFixture(t)
	selector := f.applyStorage()
	runScan := func(args ...string) *scan.Result {
		t.Helper()
		var result scan.Result
		f.run(append(args, "-l", selector, "-o", "json")...).expect(t, exitOK).decode(t, &result)
		return &result
	}

	// Each summary lists the reported objects, with the pods that they keep Pending in brackets. See applyStorage for
	// the objects.
	result := runScan()
	framework.Equal(t, f.summarizeStorage(result.Storage), "disk[web] stuck[] unlabeled[] local[db-1] released[] job-data[job]")

	// Each finding links to a section of the troubleshooting page.
	page := strings.ToLower(framework.ReadFile(t, "../../../docs/troubleshooting/dead-nodes.md"))
	for _, finding := range result.Storage {
		_, anchor, _ := strings.Cut(finding.HelpURL, "docs/troubleshooting/dead-nodes.md#")
		if !strings.Contains(page, "\n### "+anchor+"\n") {
			t.Errorf("%s does not link to a section of the troubleshooting page", finding.HelpURL)
		}
	}

	text := f.run("-l", selector, "--exit-code").expect(t, exitAttention)
	framework.Equal(t, f.normalize(strings.Join(text.tableRows(), "\n")), `lost-1 | deleted | 1 attachment, 1 volume | Pod NAMESPACE/web +1
lost-2 | deleted | 1 attachment, 1 volume, 1 claim | Pod NAMESPACE/job
n0 | exists | 1 volume | -`)
	details, _, _ := strings.Cut(f.run("why", "lost-2", "-l", selector).expect(t, exitOK).stdout, "Checked ")
	expectGolden(t, "storage.txt", f.normalize(details))

	// With a namespace, only its claims and their volumes are reported.
	framework.Equal(t, f.summarizeStorage(runScan("-n", f.namespace).Storage), "disk[web] local[db-1] job-data[job]")

	// The why command shows the storage of one node.
	var why printer.Why
	f.run("why", "lost-1", "-l", selector, "-o", "json").expect(t, exitOK).decode(t, &why)
	framework.Equal(t, f.summarizeStorage(why.Storage), "disk[web] local[db-1]")

	// The why command also reports the volume "unlabeled", although its Node exists.
	f.run("why", f.nodes[0], "-l", selector).expect(t, exitOK, "NodeAffinityMismatch")

	// If a resource cannot be listed, the scan says so and reports the rest.
	for resource, tc := range map[string]struct{ notChecked, want string }{
		"persistentvolumes": {notChecked: "persistentvolumes", want: "disk[] stuck[] job-data[job]"},
		"pods":              {notChecked: "pods", want: "disk[] stuck[] unlabeled[] local[] released[] job-data[]"},
	} {
		f.proxy.SetFault(apiserver.On("LIST "+resource, forbiddenFault("list", resource)))
		result := runScan()
		framework.Equal(t, f.summarizeStorage(result.Storage), tc.want)
		if !slices.Contains(result.NotChecked, scan.NotChecked{Name: tc.notChecked, Reason: scan.ReasonForbidden}) {
			t.Errorf("%s is missing from %v", tc.notChecked, result.NotChecked)
		}
	}
	f.expectNoWrites()
}

// TestStorageIsNeverDeleted verifies that no sweep writes to storage objects, and that a target that could delete them
// is rejected.
func TestStorageIsNeverDeleted(t *testing.T) {
	f := newFixture(t)
	selector := f.applyStorage()
	runCLI(t, "sweep", "--yes", "-l", selector, "--kubeconfig", f.kubeconfig).expect(t, exitOK)

	// A target for VolumeAttachments is valid only if it is never enforced.
	const target = `objects:
- name: attachments
  resource: {group: storage.k8s.io, version: v1, resource: volumeattachments}
  nodeName: {field: spec.nodeName}
  trusted: true
  %s`
	f.configure(fmt.Sprintf(target, ""))
	f.sweep("-l", selector).expect(t, exitUsage, "objects[0].reportOnly", "must be true")
	f.configure(fmt.Sprintf(target, "reportOnly: true"))
	f.run("plan", "-l", selector).expect(t, exitOK, f.namespace+"-disk")
	f.sweep("-l", selector).expect(t, exitOK)

	// Removing the last finalizer of a PersistentVolume could delete it.
	f.configure(`entries:
- name: volumes
  resource: {version: v1, resource: persistentvolumes}
  paths: [{path: metadata.finalizers, pattern: '^example\.com/(.+)$'}]`)
	f.sweep("-l", selector).expect(t, exitUsage, "entries[0].reportOnly", "must be true")
	f.expectNoWrites()
}

// TestStorageOfHostileTenant verifies that a tenant's claims and pods neither inflate nor fail the scan.
func TestStorageOfHostileTenant(t *testing.T) {
	f := newFixture(t)
	for name, node := range map[string]string{"data": "lost-1", "huge": strings.Repeat("x", 200_000)} {
		f.applyLabeled("v1", "PersistentVolumeClaim", name, "annotations: {volume.kubernetes.io/selected-node: "+node+"}",
			"spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}")
	}
	f.applyLabeled("v1", "Pod", "web", "",
		"spec: {containers: [{name: c, image: none}], volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}")
	t.Cleanup(func() { f.server.Delete(t, apiserver.Pods, f.namespace, "web") })

	// The API server returns this time with a five-digit year.
	patch := []byte(`[
		{"op": "replace", "path": "/metadata/managedFields/0/manager", "value": "tenant"},
		{"op": "add", "path": "/metadata/managedFields/0/time", "value": "9999-12-31T23:59:59-23:00"}]`)
	pods := f.server.Dynamic().Resource(apiserver.Pods).Namespace(f.namespace)
	if _, err := pods.Patch(t.Context(), "web", types.JSONPatchType, patch, metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}

	var result scan.Result
	f.run("-n", f.namespace, "-o", "json").expect(t, exitOK).decode(t, &result)
	framework.Equal(t, f.summarizeStorage(result.Storage), "data[web]")
}

// TestStorageOfJoiningNodeIsNotReported verifies that a claim is not reported if its selected Node joins the cluster
// while the scan is listing claims.
func TestStorageOfJoiningNodeIsNotReported(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("node")
	f.server.Apply(t, f.namespace, fmt.Sprintf(`
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: %s}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
`, node))
	f.run("-n", f.namespace, "-o", "wide").expect(t, exitOK, "SelectedNodeDeleted")

	join := sync.OnceFunc(func() { f.createNodes(node) })
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST persistentvolumeclaims" {
			join()
		}
		return nil
	})
	f.run("-n", f.namespace, "-o", "wide").expect(t, exitOK).expectAbsent(t, "SelectedNodeDeleted")
}

func TestKeepAnnotationSilencesStorageThatBlocksNothing(t *testing.T) {
	f := newFixture(t)
	selector := f.applyStorage()
	f.configure("")
	for resource, names := range map[schema.GroupVersionResource][]string{
		volumeAttachments: {"disk", "stuck"},
		{Version: "v1", Resource: "persistentvolumes"}: {"local", "released"},
	} {
		for _, name := range names {
			value := map[string]string{"disk": "true", "stuck": "", "local": "true", "released": "Yes"}[name]
			patch := fmt.Sprintf(`{"metadata": {"annotations": {"unstale.dev/keep": %q}}}`, value)
			_, err := f.server.Dynamic().Resource(resource).Patch(t.Context(), f.namespace+"-"+name, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	var result scan.Result
	f.run("-l", selector, "-o", "json").expect(t, exitOK).decode(t, &result)
	framework.Equal(t, f.summarizeStorage(result.Storage), "disk[web] unlabeled[] local[db-1] job-data[job]")
	f.run("why", "lost-2", "-l", selector).expect(t, exitOK, "-released")
}

// TestScanNamesVolumeThatSuitsNoNode has one pod that waits for a zone without Nodes, and several that only look like it.
func TestScanNamesVolumeThatSuitsNoNode(t *testing.T) {
	f := newFixture(t)
	const zone = "topology.kubernetes.io/zone"
	f.server.CreateNode(t, apiserver.Unique("node"), map[string]string{zone: f.namespace, "test": f.namespace})
	waits := func(name string, age time.Duration, zones, metadata string) {
		f.applyLabeled("v1", "PersistentVolume", f.namespace+"-"+name, metadata, fmt.Sprintf(`spec: {capacity: {storage: 1Gi},
			accessModes: [ReadWriteOnce], hostPath: {path: /data}, claimRef: {namespace: %s, name: %s},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: %s, operator: In, values: [%s]}]}]}}}, status: {phase: Bound}`,
			f.namespace, name, zone, zones))
		f.applyLabeled("v1", "Pod", name+"-0", "", fmt.Sprintf(`spec: {containers: [{name: c, image: none}],
			volumes: [{name: d, persistentVolumeClaim: {claimName: %s}}]},
			status: {phase: Pending, conditions: [{type: PodScheduled, status: "False", reason: Unschedulable, lastTransitionTime: %q}]}`,
			name, time.Now().Add(-age).UTC().Format(time.RFC3339)))
	}
	run := func() result { return f.run("-l", "test="+f.namespace, "--exit-code") }
	waits("full", time.Hour, f.namespace, "")
	waits("regional", time.Hour, "empty, "+f.namespace, "")
	waits("scaling", 5*time.Minute, "empty", "")
	waits("parked", time.Hour, "empty", `annotations: {unstale.dev/keep: "true"}`)
	run().expect(t, exitOK, cleanScopeText)

	waits("lost", time.Hour, "empty", "")
	run().expect(t, exitOK, zone+" in (empty)", "/lost-0", "Keep the claim").expectAbsent(t, cleanScopeText, "full", "regional", "scaling", "parked")
}
