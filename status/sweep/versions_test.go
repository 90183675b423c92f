package sweep

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestResourceInAnotherVersion verifies that a target is NotInstalled only if no version serves its resource.
func TestResourceInAnotherVersion(t *testing.T) {
	group := apiserver.Unique("versions") + ".example.com"
	server := apiserver.Shared(t)
	server.Install(t, apiserver.CRD{Group: group, Versions: []string{"v2"}, Unserved: []string{"v1"}}.YAML())
	server.Install(t, apiserver.CRD{Group: group, Plural: "gadgets", Kind: "Gadget", Versions: []string{"v3"}}.YAML())

	for name, tc := range map[string]struct {
		version, resource string
		fault             apiserver.FaultFunc
		want              status.State
		wantMessage       string
	}{
		"version is missing":     {version: "v1", resource: "widgets", want: status.Invalid, wantMessage: "only v2;"},
		"version lacks resource": {version: "v3", resource: "widgets", want: status.Invalid, wantMessage: "only v2;"},
		"both are missing":       {version: "v1", resource: "gizmos", want: status.NotInstalled},
		"all versions lack it":   {version: "v3", resource: "gizmos", want: status.NotInstalled},
		"other version is unreadable": {
			version: "v3", resource: "widgets", fault: apiserver.On("GET /apis/"+group+"/v2", serverError), want: status.Unavailable,
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0"), func(f *fixture) {
				f.target.Resource.Group, f.target.Resource.Version, f.target.Resource.Resource = group, tc.version, tc.resource
				f.proxy.SetFault(tc.fault)
				f.start()
				f.expectState(f.sweep(), tc.want, tc.wantMessage)
			})
		})
	}
}

const getCRD = "GET customresourcedefinitions.apiextensions.k8s.io"

// Schemas of the status of a Widget. They differ in a field of each node's entry.
const (
	oldSchema = `{type: object, properties: {nodes: {type: object, additionalProperties: {type: object, properties: {a: {type: integer}}}}}}`
	newSchema = `{type: object, properties: {nodes: {type: object, additionalProperties: {type: object, properties: {a: {type: integer}, b: {type: integer}}}}}}`
)

// versionedFixture has a CRD of its own, whose version v1 is the target's. It acts as a user with minimal permissions.
type versionedFixture struct {
	*fixture
	crd apiserver.CRD
}

// newVersionedFixture installs only v1, and creates entries for live-0 and the deleted node "gone".
func newVersionedFixture(t *testing.T) versionedFixture {
	f := versionedFixture{newFixture(t, liveNodes(1), noWidget), apiserver.CRD{Group: apiserver.Unique("stored") + ".example.com"}}
	f.target.Resource = f.crd.GVR()
	f.install(crdVersion("v1", true, oldSchema))
	f.applyWidget("default", "{nodes: {live-0: {a: 1}, gone: {a: 1}}}")
	f.user = apiserver.Unique("user")
	f.grant(append(status.Rules(&f.target), status.NodeRules()...)...)
	return f
}

func crdVersion(name string, storage bool, statusSchema string) string {
	return fmt.Sprintf("  - {name: %s, served: true, storage: %t, subresources: {status: {}}, "+
		"schema: {openAPIV3Schema: {type: object, properties: {status: %s}}}}\n", name, storage, statusSchema)
}

func (f versionedFixture) install(versionsYAML string) {
	header, _, _ := strings.Cut(f.crd.YAML(), "  - name:")
	f.server.Install(f, header+versionsYAML)
}

// upgrade makes v2 the storage version, and waits until discovery shows that.
func (f versionedFixture) upgrade(statusSchema string) {
	hash := func() string {
		_, rest, _ := strings.Cut(string(f.server.GetJSON(f, "/apis/"+f.crd.Group+"/v1")), "storageVersionHash")
		return rest
	}
	before := hash()
	f.install(crdVersion("v1", false, oldSchema) + crdVersion("v2", true, statusSchema))
	f.waitFor("the new storage version", func() bool { return hash() != before })
}

// TestWritesDoNotEraseNewFields upgrades the CRD after each kind of writer has started, and gives the live node a field
// that the target's version lacks.
func TestWritesDoNotEraseNewFields(t *testing.T) {
	const refusal = "set resource.version to v2"
	for name, start := range map[string]func(versionedFixture) (write func() (message string)){
		"running reconciler": func(f versionedFixture) func() string {
			f.sweepUntilIdle()
			f.patchStatus(`{"nodes":{"gone-later":{"a":1}}}`)
			return func() string {
				f.expectState(f.sweepAcrossGracePeriod(), status.Invalid, refusal)
				return refusal
			}
		},
		"approved plan": func(f versionedFixture) func() string {
			plan := f.newPlan()
			return func() string {
				expectEqual(f, "stale entries in a new plan", f.newPlan().Tally.Total(), 1)
				return must(plan.Execute(f.Context(), ExecuteOptions{}))[0].Message
			}
		},
		"clearOnStop": func(f versionedFixture) func() string {
			return func() string {
				_, err := ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{}, "gone")
				return fmt.Sprint(err)
			}
		},
		"undo": func(f versionedFixture) func() string {
			var records []status.UndoRecord
			f.opts.Undo.Save = func(saved ...status.UndoRecord) error {
				records = append(records, saved...)
				return nil
			}
			f.sweepUntilIdle()
			plan := undo.NewPlan(f.Context(), f.newClient(), records, undo.Options{Targets: []status.Target{f.target}})
			return func() string {
				plan.Apply(f.Context())
				return plan.Changes()[0].Message
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newVersionedFixture(t)
			write := start(f)
			f.upgrade(newSchema)
			v2 := f.target.Resource.GroupResource().WithVersion("v2")
			f.server.PatchStatus(f, v2, f.target.Namespace, "default", `{"status":{"nodes":{"live-0":{"b":2}}}}`)

			if message := write(); !strings.Contains(message, refusal) {
				t.Errorf("got the message %q, want %q", message, refusal)
			}
			b, _, _ := unstructured.NestedInt64(f.server.Get(f, v2, f.target.Namespace, "default").Object, "status", "nodes", "live-0", "b")
			expectEqual(t, "the live node's new field", b, 2)
		})
	}
}

// TestObjectsAreNotDeletedThroughLossyVersion verifies that neither a backup nor an undo file is written without the new fields.
func TestObjectsAreNotDeletedThroughLossyVersion(t *testing.T) {
	for name, hasBackup := range map[string]bool{"backup": true, "undo file": false} {
		t.Run(name, func(t *testing.T) {
			f := newVersionedFixture(t)
			installRemovals.Do(func() { f.server.Install(t, deploy.RemovalCRD) })
			f.target.Paths, f.target.Objects = nil, &status.Objects{NodeName: status.NodeNameSource{Name: true}}
			f.grant(append(status.Rules(&f.target), undo.HistoryRule())...)
			if hasBackup {
				f.useHistory(f.target.Namespace)
			}
			f.upgrade(newSchema)

			f.expectState(f.sweepAcrossGracePeriod(), status.Invalid, "set resource.version to v2")
			f.expectRemaining("default")
			expectEqual(t, "backups", len(f.backups()), 0)

			f.target.Resource.Version = "v2"
			f.start()
			f.sweepUntilIdle()
			f.expectRemaining()
		})
	}
}

func TestLosslessWrites(t *testing.T) {
	t.Run("storage version", func(t *testing.T) {
		f := newVersionedFixture(t)
		f.sweepUntilIdle()
		f.expectRemaining("live-0")
		f.expectRequests(getCRD, 0)
	})
	t.Run("same fields", func(t *testing.T) {
		f := newVersionedFixture(t)
		f.upgrade(strings.ReplaceAll(oldSchema, "type: object", "type: object, description: new"))
		f.sweepUntilIdle()
		f.expectRemaining("live-0")
	})
	t.Run("conversion webhook", func(t *testing.T) {
		f := newVersionedFixture(t)
		f.upgrade(newSchema)
		crd := f.server.GetJSON(f, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/"+f.crd.Name())
		withWebhook := strings.ReplaceAll(string(crd), `"None"`, `"Webhook"`)
		f.proxy.SetFault(apiserver.On(getCRD, jsonResponse(http.StatusOK, withWebhook)))
		f.sweepUntilIdle()
		f.expectRemaining("live-0")
	})
}

// TestUncheckedVersionIsNotWritten verifies that a failure to read the CRD is not taken for the absence of one.
func TestUncheckedVersionIsNotWritten(t *testing.T) {
	f := newVersionedFixture(t)
	f.upgrade(newSchema)
	for _, fault := range []*apiserver.Fault{serverError, jsonResponse(http.StatusNotFound, "{}"), jsonResponse(http.StatusOK, "{}")} {
		f.proxy.SetFault(apiserver.On(getCRD, fault))
		f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable)
		f.expectRemaining("gone", "live-0")
	}
}
