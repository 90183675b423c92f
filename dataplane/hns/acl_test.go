package hns

import (
	"errors"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// FuzzHNSEntry checks that only ACLs with a network policy Id, which has the form <prefix><namespace>-<name>, become entries.
func FuzzHNSEntry(f *testing.F) {
	// Only the first Id is valid. The others lack the prefix, the namespace or the name.
	for _, id := range []string{"azure-acl-ns-web", "azure-acl-base", "azure-acl--", "azure-acl-ns-", "x", ""} {
		f.Add("ACL", `{"Id":"`+id+`","Action":"Block"}`)
	}
	f.Add("ACL", `{"Id":7}`)                  // the Id is not a string
	f.Add("ACL", `null`)                      // no settings
	f.Add("NAT", `{"Id":"azure-acl-ns-web"}`) // not an ACL
	f.Fuzz(func(t *testing.T, kind, settings string) {
		table := &ACLTable{Prefix: "azure-acl-"}
		entry, ok := table.parseEntry(Policy{Type: kind, Settings: settings})
		if !ok {
			return
		}

		namespace, name, _ := strings.Cut(entry.Policy, "-")
		if kind != "ACL" {
			t.Errorf("parseEntry(%q) accepted a policy of type %q, want only ACL", settings, kind)
		}
		if namespace == "" || name == "" {
			t.Errorf("parseEntry(%q) returned policy %q, want NAMESPACE-NAME", settings, entry.Policy)
		}
		if string(entry.Key) != "azure-acl-"+entry.Policy || string(entry.Value) != settings {
			t.Errorf("parseEntry(%q) = %+v, want the prefixed policy as the key and the settings as the value", settings, entry)
		}
	})
}

// TestNoHNS checks that all operations fail without a Client.
func TestNoHNS(t *testing.T) {
	table := &ACLTable{Prefix: "azure-acl-"}
	err := table.Read(t.Context(), nil, func(dataplane.Entry) {})
	var tableErr *dataplane.TableError
	if !errors.As(err, &tableErr) || tableErr.State != v1alpha1.NotInstalled {
		t.Errorf("Read() = %v, want v1alpha1.NotInstalled", err)
	}

	entries := []dataplane.Entry{{Table: "endpoint-id"}}
	if outcomes := table.Remove(t.Context(), entries); outcomes[0].Result != dataplane.Failed {
		t.Errorf("Remove() = %+v, want Failed", outcomes)
	}
	if err := table.Restore(t.Context(), entries); err == nil {
		t.Error("Restore() succeeded, want an error")
	}
}
