package undo

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// undoLine returns an undo record for an entry that was removed at the given minute.
func undoLine(minute int, node, rest string) string {
	return fmt.Sprintf(`{"resource": "widgets.v1.example.com", "subresource": "status", "name": "w", "node": %q, `+
		`"write": "2026-07-01T12:%02d:00Z", %s}`, node, minute, rest)
}

func TestRead(t *testing.T) {
	const entry = `"path": "status.nodes", "mapKey": "a", "value": {"g": %d}`
	for name, test := range map[string]struct {
		lines []string
		want  string
	}{
		"an entry": {[]string{undoLine(1, "a", fmt.Sprintf(entry, 1))}, `a {"g": 1}`},
		"removed twice": {[]string{undoLine(1, "a", fmt.Sprintf(entry, 1)),
			undoLine(2, "a", fmt.Sprintf(entry, 2))}, `a {"g": 2}`},
		"duplicate list items": {[]string{undoLine(1, "a", `"path": "l", "value": 1`),
			undoLine(1, "a", `"path": "l", "value": 1`)}, "a 1 1"},
		"a log": {[]string{"", "not JSON", `{"msg": "owns"}`, `{"msg": "removing", "key": "0a", "value": "00ff"}`,
			`{"msg": "removing", "entry": "{\"x\": 1}", "undo": ` + undoLine(1, "a", `"path": "p", "mapKey": "a"`) + "}",
			`{"msg": "removing", "entry": "{\"x\"`}, `a {"x": 1}`},
		"no guard applies": {nil, ""},
	} {
		records, err := Read(strings.NewReader(strings.Join(test.lines, "\n")))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		var got []string
		for _, l := range records {
			got = append(got, l.Node)
			for _, v := range l.Values {
				got = append(got, string(v.Raw))
			}
		}
		if got := strings.Join(got, " "); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}

func TestPatch(t *testing.T) {
	const byKey, byField = `"path": "status.m", "mapKey": "k", "value": {"node": "a"}`, `, "nodeField": "node"`
	const version = `{"op":"test","path":"/metadata/resourceVersion","value":"7"},`
	for name, test := range map[string]struct {
		lost, status, want string
		err                error
	}{
		"missing entry": {byKey + byField, `{"m": {}}`,
			version + `{"op":"add","path":"/status/m/k","value":{"node":"a"}}`,
			nil},
		"missing map": {byKey + byField, `{}`, version + `{"op":"add","path":"/status/m","value":{}},` +
			`{"op":"add","path":"/status/m/k","value":{"node":"a"}}`, nil},
		"missing status": {`"path": "status.l", "value": "a"`, `null`,
			version + `{"op":"add","path":"/status","value":{}},` +
				`{"op":"add","path":"/status/l","value":[]},{"op":"add","path":"/status/l/-","value":"a"}`, nil},
		"existing entry":             {byKey + byField, `{"m": {"k": {"node": "a"}}}`, "", ErrAlreadyExists},
		"modified entry":             {byKey + byField, `{"m": {"k": {"node": "a", "x": 1}}}`, "", ErrModified},
		"key reused by another node": {byKey + byField, `{"m": {"k": {"node": "b"}}}`, "", ErrModified},
	} {
		records, err := Read(strings.NewReader(undoLine(1, "a", test.lost)))
		if err != nil || len(records) != 1 {
			t.Fatalf("%s: %v, %v", name, records, err)
		}
		patch, err := records[0].buildPatch(fmt.Appendf(nil,
			`{"metadata": {"name": "w", "uid": "u", "resourceVersion": "7"}, "status": %s}`, test.status))
		if got := strings.Trim(string(patch), "[]\n"); got != test.want || !errors.Is(err, test.err) {
			t.Errorf("%s: got %s, %v; want %s, %v", name, got, err, test.want, test.err)
		}
	}
}
