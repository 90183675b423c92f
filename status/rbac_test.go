package status

import (
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
)

// TestRules verifies that a target of entries gets only the RBAC rules that its scope and mode require.
func TestRules(t *testing.T) {
	things := schema.GroupVersionResource{Group: "g.io", Version: "v1", Resource: "things"}
	const getCRD = `{apiGroups: ["apiextensions.k8s.io"], resources: ["customresourcedefinitions"], verbs: ["get"], ` +
		`resourceNames: ["things.g.io"]} in a ClusterRole`
	tests := []struct {
		name   string
		target Target
		want   []string
	}{
		{
			name:   "all namespaces",
			target: Target{Resource: things, Mode: Enforce},
			want: []string{
				`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get", "list"]} in a ClusterRole`,
				`{apiGroups: ["g.io"], resources: ["things/status"], verbs: ["patch"]} in a ClusterRole`,
				getCRD,
			},
		},
		{
			name:   "one namespace",
			target: Target{Resource: things, Mode: Enforce, Namespace: "ns"},
			want: []string{
				`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get", "list"]} in a Role in namespace ns`,
				`{apiGroups: ["g.io"], resources: ["things/status"], verbs: ["patch"]} in a Role in namespace ns`,
				getCRD,
			},
		},
		{
			name:   "names in a namespace need no list",
			target: Target{Resource: things, Mode: Enforce, Namespace: "ns", Names: []string{"a"}},
			want: []string{
				`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get"], resourceNames: ["a"]} in a Role in namespace ns`,
				`{apiGroups: ["g.io"], resources: ["things/status"], verbs: ["patch"], resourceNames: ["a"]} in a Role in namespace ns`,
				getCRD,
			},
		},
		{
			name:   "names in all namespaces",
			target: Target{Resource: things, Mode: Enforce, Names: []string{"a"}},
			want: []string{
				`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get", "list"]} in a ClusterRole`,
				`{apiGroups: ["g.io"], resources: ["things/status"], verbs: ["patch"], resourceNames: ["a"]} in a ClusterRole`,
				getCRD,
			},
		},
		{
			name:   "Report mode",
			target: Target{Resource: things, Mode: Report},
			want:   []string{`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get", "list"]} in a ClusterRole`},
		},
		{
			// An unset mode grants no patch, like Report.
			name:   "unset mode",
			target: Target{Resource: things},
			want: []string{
				`{apiGroups: ["g.io"], resources: ["things"], verbs: ["get", "list"]} in a ClusterRole`,
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.target.Paths = []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}}
			var got []string
			for _, rule := range Rules(&test.target) {
				got = append(got, rule.String())
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(test.want, "\n"))
			}
		})
	}
}

// TestRulesForStorageCheck verifies that only a target that checks for owned storage may list it, and only where it needs to.
func TestRulesForStorageCheck(t *testing.T) {
	for name, test := range map[string]struct {
		target Target
		want   string
	}{
		"all namespaces": {Target{}, "/things /persistentvolumeclaims /statefulsets /persistentvolumes /namespaces"},
		"one namespace":  {Target{Namespace: "ns"}, "ns/things ns/persistentvolumeclaims ns/statefulsets"},
		"preset":         {Target{FromPreset: true}, "/things"},
		"report only":    {Target{ReportOnly: true}, "/things"},
	} {
		test.target.Resource.Resource, test.target.Objects = "things", &Objects{}
		var listed []string
		for _, rule := range Rules(&test.target) {
			listed = append(listed, rule.Namespace+"/"+strings.Join(rule.Resources, ","))
			if !slices.Equal(rule.Verbs, []string{"list"}) {
				t.Errorf("%s: got the rule %s, want only the verb list", name, rule)
			}
		}
		if got := strings.Join(listed, " "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
