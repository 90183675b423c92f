//go:build chart

package chart

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const removalsPath = "/apis/unstale.dev/v1alpha1/removals"

// TestHistoryPolicies verifies that a token can create only Removals that pruning can handle and that name its node, can change
// none, and cannot touch those of another release.
func TestHistoryPolicies(t *testing.T) {
	t.Parallel()
	c := installChart(t, apiserver.Start(t), "config: {presets: [kured], enforce: [kured]}")
	c.CreateNodes(t, "self")
	token, unbound := c.serviceAccountConfig(t, "unstale", "self"), c.serviceAccountConfig(t, "unstale", "")
	const valid = `{"apiVersion": "unstale.dev/v1alpha1", "kind": "Removal", "agent": "self", "records": "AAAA",
"metadata": {"name": "a", "labels": {"unstale.dev/report": "unstale"}, "annotations": {"unstale.dev/size": "4"}}}`
	create := func(replacements ...string) dryRunRequest {
		return dryRunRequest{method: http.MethodPost, path: removalsPath, body: strings.NewReplacer(replacements...).Replace(valid)}
	}

	create().waitUntilForbidden(t, unbound, "bound to a pod")
	create(`: "unstale"}`, `: "other"}`).waitUntilForbidden(t, token, "of this release")
	create(`"labels"`, `"other"`).waitUntilForbidden(t, token, "of this release")
	create(`"self"`, `"other"`).waitUntilForbidden(t, token, "node of the token's pod")
	create(`"4"`, `"3"`).waitUntilForbidden(t, token, "length of records")
	create(`"annotations"`, `"other"`).waitUntilForbidden(t, token, "length of records")
	create(`"name"`, `"finalizers": ["a.io/b"], "name"`).waitUntilForbidden(t, token, "no finalizers")
	create(`"name"`, `"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "u"}], "name"`).waitUntilForbidden(t, token, "or owners")
	bulk := strings.Repeat("a", 5000)
	var labels strings.Builder
	for i := range 500 {
		fmt.Fprintf(&labels, `"label-%d": "a", `, i)
	}
	for _, padded := range []dryRunRequest{
		create(`"labels": {`, `"labels": {`+labels.String()),
		create(`"annotations": {`, `"annotations": {"a": "`+bulk+`", `),
		create(`"annotations": {`, `"annotations": {"a": "`+strings.Repeat("€", 2000)+`", `),
		create(`"name"`, `"managedFields": [{"manager": "a", "operation": "Update", "apiVersion": "unstale.dev/v1alpha1",
"fieldsType": "FieldsV1", "fieldsV1": {"f:`+bulk+`": {}}}], "name"`),
		create(`"agent"`, `"time": "2026-01-01T00:00:00.`+strings.Repeat("0", 5000)+`Z", "agent"`),
	} {
		padded.waitUntilForbidden(t, token, "4 KiB")
	}
	// A mutating webhook may add a little.
	create(`"labels": {`, `"labels": {"team": "a", `, `"annotations": {`, `"annotations": {"a": "`+bulk[:2000]+`", `,
		`"agent"`, `"time": "2026-01-01T00:00:00Z", "agent"`).waitForResponse(t, token, http.StatusCreated, "")
	create("AAAA", strings.Repeat("A", 1_400_004), `"4"`, `"1400004"`).waitForResponse(t, token, http.StatusUnprocessableEntity, "Too long")
	create("AAAA", strings.Repeat("A", 1_400_000), `"4"`, `"1400000"`).waitForResponse(t, token, http.StatusCreated, "")

	for _, report := range []string{"unstale", "other"} {
		c.Apply(t, "", fmt.Sprintf("{apiVersion: unstale.dev/v1alpha1, kind: Removal, metadata: {name: %s, labels: {unstale.dev/report: %[1]s}}}", report))
	}
	deleteRequest(removalsPath+"/other", deleteOptions("")).waitUntilForbidden(t, token, "of this release")
	deleteRequest(removalsPath+"/unstale", deleteOptions("")).waitUntilForbidden(t, unbound, "bound to a pod")
	deleteRequest(removalsPath+"/unstale", deleteOptions("")).waitUntilAllowed(t, token)
	deleteRequest(removalsPath, deleteOptions("")).waitUntilForbidden(t, token, deniedByRBAC)
	patchRequest(removalsPath+"/unstale", `{"count": 1}`).waitUntilForbidden(t, token, deniedByRBAC)
}

func TestNotesWarnWithoutHistory(t *testing.T) {
	for fields, want := range map[string]bool{
		`presets: [kured], enforce: [kured], report: {name: ""}`:            true,
		`presets: [kured], enforce: [kured]`:                                false,
		`presets: [kured], report: {name: ""}`:                              false,
		`presets: [], kernel: {}, enforce: [conntrack], report: {name: ""}`: false,
	} {
		notes, err := renderNotes(t, fields)
		if err != nil || strings.Contains(notes, "no history") != want {
			t.Errorf("%s: got the error %v and these notes, want a warning: %t\n%s", fields, err, want, notes)
		}
	}
}
