package sweep

import (
	"testing"

	"github.com/unstale/unstale/status"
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
