package scan

import (
	"slices"

	"github.com/unstale/unstale/status/liveness"
)

// ExcludeAliases removes from p.Stale the names that may identify an existing Node, such as its hostname label, its
// truncated name or an IP address, and counts them as existing.
func (p *Location) ExcludeAliases(nodes *liveness.Source) {
	p.Stale = slices.DeleteFunc(p.Stale, func(name string) bool {
		if o := nodes.Lookup(name); !o.Exists() && !o.AmbiguousIP {
			return false
		}
		p.Existing++
		p.StaleEntries -= p.entries[name]
		return true
	})
}
