package sweep

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPathsAreCheckedAgainstTheSchema verifies that only a target that can never match is Invalid, and only until its CRD is upgraded.
func TestPathsAreCheckedAgainstTheSchema(t *testing.T) {
	const fields = `nodes: {type: object, additionalProperties: {type: object, properties: {a: {type: integer}}}},
		members: {type: array, items: {type: object, properties: {name: {type: string}}}},
		fixed: {type: object, properties: {a: {type: object, properties: {name: {type: string}}}}},
		free: {type: object, x-kubernetes-preserve-unknown-fields: true},
		freeList: {type: array, x-kubernetes-preserve-unknown-fields: true, items: {type: object, properties: {a: {type: string}}}}`
	install := func(f versionedFixture, extra string) {
		f.install(crdVersion("v1", true, "{type: object, properties: {"+strings.Join(strings.Fields(fields), " ")+extra+"}}"))
	}
	f := newVersionedFixture(t)
	install(f, "")
	path := func(text string) document.FieldPath {
		return strings.FieldsFunc(text, func(r rune) bool { return r == '.' })
	}
	// Each target has the form PATH[:NODEFIELD],...
	setPaths := func(text string) {
		f.target.Paths = nil
		for p := range strings.SplitSeq(text, ",") {
			list, nodeField, hasField := strings.Cut(p, ":")
			f.target.Paths = append(f.target.Paths, document.EntryPath{Path: path("status." + list)})
			if hasField {
				f.target.Paths[len(f.target.Paths)-1].NodeField = path(nodeField)
			}
		}
		f.start()
	}
	inspect := func() status.TargetReport { return f.reconciler.Inspect(f.Context()) }
	setPaths("members:name")
	f.waitFor("the schema", func() bool {
		mismatch, isKnown := status.FindSchemaMismatch(f.Context(), f.newClient(), &f.target)
		return isKnown && mismatch == ""
	})

	for paths, missing := range map[string]string{
		"node":              "status.node,",
		"members:node":      "status.members[*].node,",
		"nodes:b,other":     "status.nodes[*].b and no field status.other,",
		"members:name":      "",
		"nodes,other":       "",
		"fixed:name":        "",
		"free.nodes:name":   "",
		"freeList:nodeName": "",
	} {
		setPaths(paths)
		if report := inspect(); (report.State == status.Invalid) != (missing != "") || !strings.Contains(report.Message, missing) {
			t.Errorf("%s: got %s (%s), want the missing field %q", paths, report.State, report.Message, missing)
		}
	}

	setPaths("later")
	f.proxy.SetFault(apiserver.On("GET /openapi/v3/apis/"+f.crd.Group+"/v1", serverError))
	expectEqual(t, "the state without a schema", inspect().State, status.OK)
	f.proxy.SetFault(nil)
	expectEqual(t, "the state", inspect().State, status.Invalid)
	install(f, ", later: {type: array, items: {type: string}}")
	f.waitFor("the new schema", func() bool { return inspect().State == status.OK })

	f.target.Paths, f.target.Objects = nil, &status.Objects{NodeName: status.NodeNameSource{Field: path("spec.nodename")}}
	f.grant(status.Rules(&f.target)...)
	f.start()
	f.expectState(Result{Report: inspect()}, status.Invalid, "no field spec,")
}
