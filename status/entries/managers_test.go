package entries

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

var nodesPath = []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}}

// resourceWith returns a resource whose entries each have the value, and the given number of managers that own the fields.
func resourceWith(entries, managersPerEntry int, value, fields string) []byte {
	var managers, values []string
	for i := range entries {
		values = append(values, fmt.Sprintf(`"node-%04d":%s`, i, value))
		for j := range managersPerEntry {
			managers = append(managers, fmt.Sprintf(`{"apiVersion":"example.com/v1","fieldsType":"FieldsV1","fieldsV1":{"f:status":{"f:nodes":{"f:node-%04d":%s}}},`+
				`"manager":"node-%04[1]d-%[3]d","operation":"Apply","subresource":"status","time":"2026-07-01T12:00:00Z"}`, i, fields, j))
		}
	}
	return fmt.Appendf(nil, `{"metadata":{"name":"a","uid":"u","managedFields":[%s]},"status":{"nodes":{%s}}}`, strings.Join(managers, ","), strings.Join(values, ","))
}

// TestRecordedManagersAreBounded verifies that no managedFields can make a record too large or too deep for the history.
func TestRecordedManagersAreBounded(t *testing.T) {
	large := strings.Repeat("x", maxManagerBytes*2/5)
	for _, test := range []struct {
		name     string
		resource []byte
		want     int
	}{
		{"many managers", resourceWith(1, 100, "1", "{}"), document.MaxClaims},
		{"large batch", resourceWith(4, 1, "1", `{"f:`+large+`":{}}`), 2},
		{"large entry", resourceWith(1, 2, `"`+large+`"`, `{"f:`+large+`":{}}`), 1},
		{"deep fields", resourceWith(1, 1, "1", strings.Repeat(`{"f:a":`, 9000)+"{}"+strings.Repeat("}", 9000)), 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			resource, err := document.ParseResource(test.resource, nodesPath)
			if err != nil {
				t.Fatal(err)
			}
			recorded := 0
			all, _ := managersOf(test.resource, nodesPath, resource.Entries)
			for _, managers := range all {
				recorded += len(managers)
			}
			framework.Equal(t, recorded, test.want)
		})
	}
}

// BenchmarkManagers compares the cost of finding the managers of a batch with that of reading its resource, which has one
// manager for each entry.
func BenchmarkManagers(b *testing.B) {
	for _, entries := range []int{500, 5000} {
		data := resourceWith(entries, 1, `{"ready":true}`, `{".":{},"f:ready":{}}`)
		resource, _ := document.ParseResource(data, nodesPath)
		b.Run(fmt.Sprint("read/", entries), func(b *testing.B) {
			for b.Loop() {
				_, _ = document.ParseResource(data, nodesPath)
			}
		})
		b.Run(fmt.Sprint("batch/", entries), func(b *testing.B) {
			for b.Loop() {
				managersOf(data, nodesPath, resource.Entries[:50])
			}
		})
	}
}
