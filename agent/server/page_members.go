package server

import (
	"strings"
	"time"
)

const (
	// maxMemberRows limits the members that are listed with a warning.
	maxMemberRows = 10
	// maxMemberNames limits the list of live members.
	maxMemberNames = 1000
	// maxExpandedNames is the largest list of live members that is expanded by default.
	maxExpandedNames = 60
)

// memberSection summarizes the gossip members.
type memberSection struct {
	Alive, Departed int
	Versions        []valueCount         // of live members
	Rows            truncated[memberRow] // members with a warning, or those that match the search
	Names           truncated[memberRow] // live members
	Expanded        bool                 // whether Names is visible by default
	Domain          string               // DNS suffix of all names, which ShortName omits
}

// memberRow is a member as shown on the page.
type memberRow struct {
	Member
	ShortName  string
	Warning    string // empty if the member is healthy
	DepartedAt timestamp
}

func newMemberSection(members []Member, term searchTerm, now time.Time) memberSection {
	s := memberSection{Domain: commonDomain(members)}
	versions, keySets := map[string]int{}, map[string]int{}
	for _, m := range members {
		if m.State == MemberAlive {
			s.Alive++
			versions[m.Version]++
			keySets[m.KeySet]++
		}
	}
	s.Departed = len(members) - s.Alive
	s.Versions = sortByCount(versions)
	s.Expanded = s.Alive <= maxExpandedNames

	var rows, names []memberRow
	for _, m := range members {
		row := memberRow{Member: m, ShortName: strings.TrimSuffix(m.Name, s.Domain), DepartedAt: timestamp{m.Since, now}}
		switch {
		case m.State != MemberAlive:
			row.Warning = "Departed"
		case !m.Eligible:
			row.Warning = "Ineligible"
		case 2*keySets[m.KeySet] < s.Alive: // fewer than half of the live members have these keys
			row.Warning = "Gossip keys differ"
		}
		if m.State == MemberAlive {
			names = append(names, row)
		}
		listed := row.Warning != ""
		if term != "" {
			listed = term.matches(m.Name, m.Address, m.Version)
		}
		if listed {
			rows = append(rows, row)
		}
	}
	s.Rows = truncate(rows, term.rowLimit(maxMemberRows))
	s.Names = truncate(names, maxMemberNames)
	return s
}

// commonDomain returns the part of the members' names from the first dot on, such as ".ec2.internal". It returns "" if
// there are fewer than two members, or if not all names end in it.
func commonDomain(members []Member) string {
	if len(members) < 2 {
		return ""
	}
	_, domain, ok := strings.Cut(members[0].Name, ".")
	if !ok {
		return ""
	}
	for _, m := range members {
		if !strings.HasSuffix(m.Name, "."+domain) {
			return ""
		}
	}
	return "." + domain
}
