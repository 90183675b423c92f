package hns

import (
	"errors"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane"
)

// Whatever HNS says of a policy, it is an entry only if it is an ACL with the Id of a network policy.
func FuzzHNSEntry(f *testing.F) {
	for _, id := range []string{"azure-acl-ns-web", "azure-acl-base", "azure-acl--", "azure-acl-ns-", "x", ""} {
		f.Add("ACL", `{"Id":"`+id+`","Action":"Block"}`)
	}
	f.Add("ACL", `{"Id":7}`)
	f.Add("ACL", `null`)
	f.Add("NAT", `{"Id":"azure-acl-ns-web"}`)
	f.Fuzz(func(t *testing.T, kind, settings string) {
		entry, is := (&ACLTable{Prefix: "azure-acl-"}).entry(Policy{kind, settings})
		if !is {
			return
		}
		namespace, name, _ := strings.Cut(entry.Policy, "-")
		if kind != "ACL" || string(entry.Key) != "azure-acl-"+entry.Policy || namespace == "" || name == "" ||
			string(entry.Value) != settings {
			t.Errorf("%q is taken for %+v", settings, entry)
		}
	})
}

// Elsewhere than on Windows there is none.
func TestNoHNS(t *testing.T) {
	h := &ACLTable{Prefix: "azure-acl-"}
	err := h.Read(t.Context(), nil, func(dataplane.Entry) {})
	var known *dataplane.TableError
	if !errors.As(err, &known) || known.State != dataplane.StateNotInstalled {
		t.Error(err)
	}
	outcomes := h.Remove(t.Context(), []dataplane.Entry{{Table: "E"}})
	if wantOutcome := outcomes[0].Result; wantOutcome != dataplane.Failed ||
		h.Restore(t.Context(), []dataplane.Entry{{Table: "E"}}) == nil {
		t.Errorf("%+v", outcomes)
	}
}
