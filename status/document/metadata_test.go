package document

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestValidateMetadataPattern(t *testing.T) {
	const valid, form, literal, reserved = "", "must consist of", "three characters", "must not match"
	for pattern, want := range map[string]string{
		`^example\.com/node-(.+)$`:       valid,
		`\Aexample[.]com/(.+)\z`:         valid,
		`^([^/]{1,54})-deleted$`:         valid,
		`^a\.x-k8s\.io/(?P<node>a|b)-c$`: valid,

		`example\.com/(.+)$`:         form,
		`^example\.com/(.+)`:         form,
		`^example\.com/(.+)\$`:       form,
		`^example.com/(.+)$`:         form,
		`^example\.com/x|(.+)$`:      form,
		`^example\.com/(.+)$|^.*$`:   form,
		`^(?:example\.com/|)(.+)$`:   form,
		`^(?:example\.com/)?(.+)$`:   form,
		`^example\.com/(.+)?$`:       form,
		`^example\.com/(.+)-.*$`:     form,
		`^example\.com/(.+)-(.+)$`:   form,
		`^example\.com/node$`:        form,
		`(?m)^example\.com/(.+)$`:    form,
		`^example\.com/(.+)(?m)$`:    form,
		`(?i)^example\.com/(.+)$`:    form,
		`^(.+)$`:                     literal,
		`^(example\.com/.+)$`:        literal,
		`^(.+)-a$`:                   literal,
		`^(.+)-protection$`:          reserved,
		`^foreground(.+)$`:           reserved,
		`^orp(.+)$`:                  reserved,
		`^(.+)-completed$`:           reserved,
		`^new\.kubernetes\.io/(.+)$`: reserved,
		`^(.+)\.k8s\.io/new$`:        reserved,
	} {
		for _, path := range entryPaths(FinalizersPath, LabelsPath, AnnotationsPath) {
			path.Pattern = regexp.MustCompile(pattern)
			if errs := path.Validate(nil); (len(errs) == 0) != (want == valid) || !strings.Contains(fmt.Sprint(errs), want) {
				t.Errorf("%s in %s: got %v, want %q", pattern, path.Path, errs, want)
			}
		}
	}
}

func TestValidateEntryPath(t *testing.T) {
	for _, test := range []struct{ spec, keys, wantField string }{
		{"status.nodes", "", ""},
		{"status.finalizers||(.+)", "", ""},
		{"metadata.annotations|.", "example.com/holder", ""},
		{"status.nodes|.", "a", "keys"},
		{"metadata.annotations|.|^([a-z0-9-]+)$", "", "keys"},
		{"metadata.labels|.", "", "keys"},
		{"metadata.labels|.", "example.com/*", "keys[0]"},
		{"metadata.labels||^node-(.+)$", "a", "keys"},
		{"metadata.labels", "", "pattern"},
		{"metadata.annotations", "", "pattern"},
		{"metadata.finalizers", "", "pattern"},
		{"metadata.finalizers|.|^node-(.+)$", "", "nodeField"},
		{"metadata.ownerReferences|name", "", "path"},
		{"metadata", "", "path"},
	} {
		path, got := entryPaths(test.spec)[0], ""
		path.Keys = strings.Fields(test.keys)
		if errs := path.Validate(nil); len(errs) > 0 {
			got = errs[0].Field
		}
		if got != test.wantField {
			t.Errorf("%s with keys %q: got an error for %q, want %q", test.spec, test.keys, got, test.wantField)
		}
	}
}

func TestMetadataEntries(t *testing.T) {
	fits, long := strings.Repeat("a", 53), strings.Repeat("a", 54)
	for name, test := range map[string]struct{ spec, keys, metadata, want string }{
		"only listed keys": {
			"metadata.annotations|.", "holder", `"annotations":{"holder":"n1","pv.kubernetes.io/bind-completed":"yes"}`, "n1",
		},
		"reserved key": {
			"metadata.labels||^(.+)/ready$", "", `"labels":{"n1/ready":"","a.kubernetes.io/ready":""}`, "n1",
		},
		"reserved finalizer": {
			"metadata.finalizers||^(.+)/ready$", "", `"finalizers":["k8s.io/ready","a.kubernetes.io/ready","x-k8s.io/ready"]`, "x-k8s.io",
		},
		"long finalizer": {
			"metadata.finalizers||^a.io/(.+)-deleted$", "", `"finalizers":["a.io/` + fits + `-deleted","a.io/` + long + `-deleted"]`, fits + " " + long + "...",
		},
		"long key":         {"metadata.labels||^(.+)-deleted$", "", `"labels":{"` + long + `-deleted":""}`, long + "..."},
		"long label value": {"metadata.labels|.", "a", `"labels":{"a":"` + long + `-bcdefgh"}`, long + "-bcdefgh..."},
	} {
		t.Run(name, func(t *testing.T) {
			paths := entryPaths(test.spec)
			paths[0].Keys = strings.Fields(test.keys)
			var nodes []string
			for _, e := range mustParse(t, `{"metadata":{"name":"r","uid":"u",`+test.metadata+`}}`, paths).Entries {
				if e.Truncated {
					nodes = append(nodes, e.Node+"...")
				} else if e.Node != "" {
					nodes = append(nodes, e.Node)
				}
			}
			if got := strings.Join(nodes, " "); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
