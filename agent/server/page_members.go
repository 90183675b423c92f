package server

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// pageMembers are the agents: few lines however many they are.
type pageMembers struct {
	Alive, Departed int
	Versions        []versionCount // the most frequent first
	Odd             []pageMember   // that need a look
	MoreOdd         int
	All             []pageMember // the living, by name
	MoreMembers     int
	Domain          string // that all names end in, and All leaves out
	Few             bool
	Found           []pageMember // that were searched for
}

type versionCount struct {
	Version string
	Count   int
}

// A pageMember is one agent.
type pageMember struct {
	Member
	Short string // the name without the domain
	Why   string // it needs a look; empty: it does not
	Left  moment
}

func newPageMembers(members []Member, search finder, now time.Time) pageMembers {
	var p pageMembers
	versions, keySets := map[string]int{}, map[string]int{}
	for _, m := range members {
		if m.State == MemberAlive {
			p.Alive++
			versions[m.Version]++
			keySets[m.KeySet]++
		}
	}
	for version, count := range versions {
		p.Versions = append(p.Versions, versionCount{version, count})
	}
	slices.SortFunc(p.Versions, func(a, b versionCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Version, b.Version))
	})
	p.Domain = commonDomain(members)
	for _, m := range members {
		one := pageMember{Member: m, Short: strings.TrimSuffix(m.Name, p.Domain), Left: moment{m.Since, now}}
		switch {
		case m.State != MemberAlive:
			p.Departed++
			one.Why = "left or died"
		case !m.Eligible:
			one.Why = "does not reach the API server, so others do its work"
		case 2*keySets[m.KeySet] < p.Alive:
			one.Why = "has other gossip keys than most"
		}
		if m.State == MemberAlive {
			p.All = append(p.All, one)
		}
		if one.Why != "" {
			p.Odd = append(p.Odd, one)
		}
		if search != "" && search.in(m.Name, m.Address, m.Version) {
			p.Found = append(p.Found, one)
		}
	}
	p.Few = p.Alive <= fewMembers
	p.All, p.MoreMembers = cut(p.All, membersShown)
	p.Odd, p.MoreOdd = cut(p.Odd, oddShown)
	p.Found, _ = cut(p.Found, membersFound)
	return p
}

// commonDomain is what all names end in, from a dot on.
func commonDomain(members []Member) string {
	if len(members) < 2 {
		return ""
	}
	_, domain, dotted := strings.Cut(members[0].Name, ".")
	for _, m := range members {
		if !dotted || !strings.HasSuffix(m.Name, "."+domain) {
			return ""
		}
	}
	return "." + domain
}
