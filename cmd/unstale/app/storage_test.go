package app

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var volumeAttachments = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments"}

// applyStorage creates the storage of the deleted nodes lost-1 and lost-2, next to similar storage that is usable. It
// returns a label selector for it, because other tests share the cluster-scoped resources.
func (f *fixture) applyStorage() (selector string) {
	live, hostname := apiserver.Unique("node"), apiserver.Unique("rack")
	f.server.CreateNode(f.T, live, map[string]string{"kubernetes.io/hostname": hostname})
	apply := func(apiVersion, kind, name, metadata, fields string) {
		f.server.Apply(f.T, f.namespace, fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s, labels: {test: %s}, %s}, %s}", apiVersion, kind, name, f.namespace, metadata, fields))
	}
	attachment := func(name, node, status string) {
		apply("storage.k8s.io/v1", "VolumeAttachment", f.namespace+"-"+name, "finalizers: [external-attacher/disks-example-com]",
			fmt.Sprintf("spec: {attacher: disks.example.com, nodeName: %s, source: {persistentVolumeName: %s-%s}}, status: {attached: true, %s}", node, f.namespace, name, status))
	}
	volume := func(name, key, value, claim, phase string) {
		spec := fmt.Sprintf("capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}, claimRef: {namespace: %s, name: %s}", f.namespace, claim)
		if key != "" {
			spec += fmt.Sprintf(", nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: %s, operator: In, values: [%s]}]}]}}", key, value)
		}
		apply("v1", "PersistentVolume", f.namespace+"-"+name, "annotations: {local.path.provisioner/selected-node: lost-1}", "spec: {"+spec+"}, status: {phase: "+phase+"}")
	}
	const claimSpec = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}"
	claim := func(name, node, spec string) {
		apply("v1", "PersistentVolumeClaim", name, "annotations: {volume.kubernetes.io/selected-node: "+node+"}", "spec: {"+claimSpec+", "+spec+"}")
	}
	pod := func(name, source, phase string) {
		apply("v1", "Pod", name, "", "spec: {containers: [{name: c, image: none}], volumes: [{name: data, "+source+"}]}, status: {phase: "+phase+"}")
	}

	attachment("live", live, "")
	attachment("disk", "lost-1", "")
	attachment("stuck", "lost-2", "detachError: {message: instance not found}")
	if err := f.server.Dynamic().Resource(volumeAttachments).Delete(f.Context(), f.namespace+"-stuck", metav1.DeleteOptions{}); err != nil {
		f.Fatal(err)
	}

	volume("disk", "", "", "web", "Bound")
	volume("live", "kubernetes.io/hostname", hostname, "db-0", "Bound")
	volume("zonal", "topology.kubernetes.io/zone", "scaled-to-zero", "batch", "Bound")
	volume("local", "kubernetes.io/hostname", "lost-1", "db-1", "Bound")
	volume("released", "kubernetes.io/hostname", "lost-2", "db-0", "Released")
	volume("unlabeled", "topology.topolvm.io/node", f.nodes[0], "db-2", "Bound")

	claim("web", "lost-1", "volumeName: "+f.namespace+"-disk")
	claim("provisioning", live, "")
	claim("job-data", "lost-2", "")

	for _, name := range []string{"web", "db-0", "db-1", "batch", "provisioning"} {
		pod(name, "persistentVolumeClaim: {claimName: "+name+"}", "Pending")
	}
	pod("backup", "persistentVolumeClaim: {claimName: db-1}", "Succeeded")
	pod("job", "ephemeral: {volumeClaimTemplate: {spec: {"+claimSpec+"}}}", "Pending")
	return "test=" + f.namespace
}

// summarizeStorage returns the normalized names of the findings, each followed by its Pending pods.
func (f *fixture) summarizeStorage(findings []storage.Finding) string {
	var parts []string
	for _, finding := range findings {
		parts = append(parts, fmt.Sprint(finding.Name, finding.PendingPods))
	}
	return strings.NewReplacer(f.namespace+"-", "", f.namespace+"/", "").Replace(strings.Join(parts, " "))
}

func TestStorageIsReported(t *testing.T) {
	f := newFixture(t)
	selector := f.applyStorage()
	runScan := func(args ...string) *scan.Result {
		t.Helper()
		var result scan.Result
		f.run(append(args, "-l", selector, "-o", "json")...).expect(t, exitOK).decode(t, &result)
		return &result
	}

	result := runScan()
	framework.Equal(t, f.summarizeStorage(result.Storage), "disk[web] stuck[] unlabeled[] local[db-1] released[] job-data[job]")
	framework.Equal(t, strings.Join(result.DeletedNodes, " "), "lost-1 lost-2")
	page := strings.ToLower(framework.ReadFile(t, "../../../docs/troubleshooting/storage.md"))
	for _, finding := range result.Storage {
		if _, anchor, _ := strings.Cut(finding.HelpURL, "docs/troubleshooting/storage.md#"); !strings.Contains(page, "\n## "+anchor+"\n") {
			t.Errorf("%s does not link to a section of the troubleshooting page", finding.HelpURL)
		}
	}
	text := f.run("-l", selector).expect(t, exitOK)
	text.expectAbsent(t, "No stale entries")
	_, section, _ := strings.Cut(text.stdout, "Nothing was changed.\n")
	section, _, _ = strings.Cut(section, "\nChecked (")
	expectGolden(t, "storage.txt", f.normalize(section))

	framework.Equal(t, f.summarizeStorage(runScan("-n", f.namespace).Storage), "job-data[job]")

	var why printer.Why
	f.run("why", "lost-1", "-l", selector, "-o", "json").expect(t, exitOK).decode(t, &why)
	framework.Equal(t, f.summarizeStorage(why.Storage), "disk[web] local[db-1]")
	f.proxy.Reset()
	f.run("why", f.nodes[0]+"0", "-l", selector).expect(t, exitOK).expectAbsent(t, "storage object")
	framework.Equal(t, len(f.proxy.Matching("LIST pods")), 0)
	f.run("why", f.nodes[0], "-l", selector).expect(t, exitOK, "NodeAffinityMismatch")

	for resource, tc := range map[string]struct{ notChecked, want string }{
		"persistentvolumes": {"PersistentVolume", "disk[] stuck[] job-data[job]"},
		"pods":              {"Pending pods", "disk[] stuck[] unlabeled[] local[] released[] job-data[]"},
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

func TestStorageIsNeverDeleted(t *testing.T) {
	f := newFixture(t)
	selector := f.applyStorage()
	runCLI(t, "sweep", "--yes", "-l", selector, "--kubeconfig", f.kubeconfig).expect(t, exitOK)

	target := "objects: [{name: attachments, resource: {group: storage.k8s.io, version: v1, resource: volumeattachments}, nodeName: {field: spec.nodeName}, trusted: true, %s}]"
	f.configure(fmt.Sprintf(target, ""))
	f.sweep("-l", selector).expect(t, exitUsage, "objects[0].mode", "must be Report")
	f.configure(fmt.Sprintf(target, "mode: Report"))
	f.run("plan", "-l", selector).expect(t, exitOK, f.namespace+"-disk")
	f.sweep("-l", selector).expect(t, exitOK)
	f.configure(`entries: [{name: volumes, resource: {version: v1, resource: persistentvolumes}, paths: [{path: metadata.finalizers, pattern: '^example\.com/(.+)$'}], removeLastFinalizer: true}]`)
	f.sweep("-l", selector).expect(t, exitUsage, "entries[0].removeLastFinalizer")
	f.expectNoWrites()
}

func TestStorageOfJoiningNodeIsNotReported(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("node")
	f.server.Apply(t, f.namespace, "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: "+node+
		"}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}")
	f.run("-n", f.namespace).expect(t, exitOK, "SelectedNodeDeleted")

	join := sync.OnceFunc(func() { f.server.CreateNodes(t, node) })
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST persistentvolumeclaims" {
			join()
		}
		return nil
	})
	f.run("-n", f.namespace).expect(t, exitOK).expectAbsent(t, "SelectedNodeDeleted")
}
