package document

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestValidateMetadataPattern verifies that a pattern for finalizers, labels or annotations is rejected if it could
// select the entries of other writers, and that the error names the reason.
func TestValidateMetadataPattern(t *testing.T) {
	// The expected outcomes, each as a part of the error message.
	const (
		valid    = ""
		form     = "must consist of"  // not of the form ^PREFIX(GROUP)SUFFIX$
		literal  = "three characters" // too little literal text
		reserved = "must not match"   // matches names that belong to Kubernetes
	)
	for pattern, want := range map[string]string{
		`^example\.com/node-(.+)$`:       valid,
		`\Aexample[.]com/(.+)\z`:         valid,
		`^([^/]{1,54})-deleted$`:         valid,
		`^a\.x-k8s\.io/(?P<node>a|b)-c$`: valid,

		// An anchor is missing, or escaped.
		`example\.com/(.+)$`:   form,
		`^example\.com/(.+)`:   form,
		`^example\.com/(.+)\$`: form,
		// The text around the group is not purely literal: it has a wildcard, an alternative or an optional part.
		`^example.com/(.+)$`:       form,
		`^example\.com/x|(.+)$`:    form,
		`^example\.com/(.+)$|^.*$`: form,
		`^(?:example\.com/|)(.+)$`: form,
		`^(?:example\.com/)?(.+)$`: form,
		`^example\.com/(.+)?$`:     form,
		`^example\.com/(.+)-.*$`:   form,
		// There is not exactly one group.
		`^example\.com/(.+)-(.+)$`: "exactly one capture group",
		`^example\.com/node$`:      "exactly one capture group",
		// A flag weakens an anchor or the literal text.
		`(?m)^example\.com/(.+)$`: form,
		`^example\.com/(.+)(?m)$`: form,
		`(?i)^example\.com/(.+)$`: form,

		`^(.+)$`:              literal,
		`^(example\.com/.+)$`: literal,
		`^(.+)-a$`:            literal,

		// These match kubernetes.io/pv-protection, foregroundDeletion, orphan and pv.kubernetes.io/bind-completed.
		`^(.+)-protection$`: reserved,
		`^foreground(.+)$`:  reserved,
		`^orp(.+)$`:         reserved,
		`^(.+)-completed$`:  reserved,
		// These match none of wellKnownNames, but are in a reserved domain.
		`^new\.kubernetes\.io/(.+)$`: reserved,
		`^(.+)\.k8s\.io/new$`:        reserved,
	} {
		for _, path := range []string{FinalizersPath, LabelsPath, AnnotationsPath} {
			entryPath := EntryPath{Path: mustParsePath(path), Pattern: regexp.MustCompile(pattern)}
			errs := entryPath.Validate(nil)
			if want == valid && len(errs) > 0 {
				t.Errorf("%s in %s: got %v, want no error", pattern, path, errs)
			}
			if want != valid && !strings.Contains(fmt.Sprint(errs), want) {
				t.Errorf("%s in %s: got %v, want an error with %q", pattern, path, errs, want)
			}
		}
	}
}

// TestValidateEntryPath verifies which combinations of path, nodeField, pattern and keys are valid, and which field
// the error refers to otherwise.
func TestValidateEntryPath(t *testing.T) {
	var (
		statusNodes = mustParsePath("status.nodes")
		annotations = mustParsePath(AnnotationsPath)
		labels      = mustParsePath(LabelsPath)
		finalizers  = mustParsePath(FinalizersPath)
		nodePattern = regexp.MustCompile(`^node-(.+)$`)
	)
	tests := []struct {
		name         string
		path         EntryPath
		wantErrField string // empty if the path is valid
	}{
		{
			name: "status needs no pattern",
			path: EntryPath{Path: statusNodes},
		},
		{
			name: "status allows a loose pattern",
			path: EntryPath{Path: mustParsePath("status.finalizers"), Pattern: regexp.MustCompile(`(.+)`)},
		},
		{
			name: "annotation values with keys",
			path: EntryPath{Path: annotations, NodeField: entryValue, Keys: []string{"example.com/holder"}},
		},
		{
			name:         "keys outside the metadata",
			path:         EntryPath{Path: statusNodes, NodeField: entryValue, Keys: []string{"a"}},
			wantErrField: "keys",
		},
		{
			name:         "annotation values with a pattern instead of keys",
			path:         EntryPath{Path: annotations, NodeField: entryValue, Pattern: regexp.MustCompile(`^([a-z0-9-]+)$`)},
			wantErrField: "keys",
		},
		{
			name:         "label values without keys",
			path:         EntryPath{Path: labels, NodeField: entryValue},
			wantErrField: "keys",
		},
		{
			name:         "wildcard in a key",
			path:         EntryPath{Path: labels, NodeField: entryValue, Keys: []string{"example.com/*"}},
			wantErrField: "keys[0]",
		},
		{
			name:         "keys without nodeField",
			path:         EntryPath{Path: labels, Pattern: nodePattern, Keys: []string{"a"}},
			wantErrField: "keys",
		},
		{name: "labels without a pattern", path: EntryPath{Path: labels}, wantErrField: "pattern"},
		{name: "annotations without a pattern", path: EntryPath{Path: annotations}, wantErrField: "pattern"},
		{name: "finalizers without a pattern", path: EntryPath{Path: finalizers}, wantErrField: "pattern"},
		{
			name:         "finalizers with nodeField",
			path:         EntryPath{Path: finalizers, NodeField: entryValue, Pattern: nodePattern},
			wantErrField: "nodeField",
		},
		{
			name:         "unsupported metadata field",
			path:         EntryPath{Path: mustParsePath("metadata.ownerReferences"), NodeField: FieldPath{"name"}},
			wantErrField: "path",
		},
		{name: "all of the metadata", path: EntryPath{Path: mustParsePath("metadata")}, wantErrField: "path"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			errField := ""
			if errs := test.path.Validate(nil); len(errs) > 0 {
				errField = errs[0].Field
			}
			if errField != test.wantErrField {
				t.Errorf("got an error for %q, want %q", errField, test.wantErrField)
			}
		})
	}
}

// TestMetadataEntries verifies which labels, annotations and finalizers yield a node name, and that a name close to a
// length limit is marked as possibly truncated.
func TestMetadataEntries(t *testing.T) {
	// With the suffix "-deleted", fits is one character below truncatedNameLength, and long reaches it.
	fits := strings.Repeat("a", 53)
	long := strings.Repeat("a", 54)
	type entry struct {
		node      string
		truncated bool
	}
	tests := []struct {
		name     string
		path     EntryPath
		metadata string
		want     []entry
	}{
		{
			name:     "only listed keys",
			path:     EntryPath{Path: mustParsePath(AnnotationsPath), NodeField: entryValue, Keys: []string{"holder"}},
			metadata: `"annotations":{"holder":"n1","pv.kubernetes.io/bind-completed":"yes"}`,
			want:     []entry{{node: "n1"}},
		},
		{
			// Both keys match the pattern, but the kubernetes.io domain belongs to Kubernetes.
			name:     "reserved key",
			path:     EntryPath{Path: mustParsePath(LabelsPath), Pattern: regexp.MustCompile(`^(.+)/ready$`)},
			metadata: `"labels":{"n1/ready":"","a.kubernetes.io/ready":""}`,
			want:     []entry{{node: "n1"}},
		},
		{
			// k8s.io and kubernetes.io are reserved. x-k8s.io only looks similar, so it is taken as a node name.
			name:     "reserved finalizer",
			path:     EntryPath{Path: mustParsePath(FinalizersPath), Pattern: regexp.MustCompile(`^(.+)/ready$`)},
			metadata: `"finalizers":["k8s.io/ready","a.kubernetes.io/ready","x-k8s.io/ready"]`,
			want:     []entry{{node: "x-k8s.io"}},
		},
		{
			name:     "long finalizer",
			path:     EntryPath{Path: mustParsePath(FinalizersPath), Pattern: regexp.MustCompile(`^a.io/(.+)-deleted$`)},
			metadata: `"finalizers":["a.io/` + fits + `-deleted","a.io/` + long + `-deleted"]`,
			want:     []entry{{node: fits}, {node: long, truncated: true}},
		},
		{
			name:     "long key",
			path:     EntryPath{Path: mustParsePath(LabelsPath), Pattern: regexp.MustCompile(`^(.+)-deleted$`)},
			metadata: `"labels":{"` + long + `-deleted":""}`,
			want:     []entry{{node: long, truncated: true}},
		},
		{
			// The suffix is padding that takes the value past TruncatedLabelLength.
			name:     "long label value",
			path:     EntryPath{Path: mustParsePath(LabelsPath), NodeField: entryValue, Keys: []string{"a"}},
			metadata: `"labels":{"a":"` + long + `-bcdefgh"}`,
			want:     []entry{{node: long + "-bcdefgh", truncated: true}},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := mustParse(t, `{"metadata":{"name":"r","uid":"u",`+test.metadata+`}}`, []EntryPath{test.path})
			var got []entry
			for _, e := range r.Entries {
				if e.Node != "" || e.Truncated {
					got = append(got, entry{node: e.Node, truncated: e.Truncated})
				}
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}
