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

// newMemberSection builds the page's section about gossip members. The counts and the list of names cover the whole
// cluster. The table holds the members that have a warning. During a search, it holds the matching members instead.
func newMemberSection(members []Member, term searchTerm, now time.Time) memberSection {
	alive := 0
	aliveByVersion := map[string]int{}
	aliveByKeySet := map[string]int{}
	for _, m := range members {
		if m.State == MemberAlive {
			alive++
			aliveByVersion[m.Version]++
			aliveByKeySet[m.KeySet]++
		}
	}

	domain := commonDomain(members)
	var tableRows, aliveRows []memberRow
	for _, m := range members {
		row := memberRow{
			Member:     m,
			ShortName:  strings.TrimSuffix(m.Name, domain),
			Warning:    memberWarning(&m, aliveByKeySet[m.KeySet], alive),
			DepartedAt: timestamp{time: m.Since, now: now},
		}
		if m.State == MemberAlive {
			aliveRows = append(aliveRows, row)
		}
		if row.belongsInTable(term) {
			tableRows = append(tableRows, row)
		}
	}

	return memberSection{
		Alive:    alive,
		Departed: len(members) - alive,
		Versions: sortByCount(aliveByVersion),
		Rows:     truncate(tableRows, term.rowLimit(maxMemberRows)),
		Names:    truncate(aliveRows, maxMemberNames),
		Expanded: alive <= maxExpandedNames,
		Domain:   domain,
	}
}

// memberWarning returns the warning that the page shows for m, or "" if m is healthy. The argument alive counts all
// live members. aliveWithSameKeys counts the live members that have the same gossip keys as m.
func memberWarning(m *Member, aliveWithSameKeys, alive int) string {
	switch {
	case m.State != MemberAlive:
		return "Departed"
	case !m.Eligible:
		return "Ineligible"
	case 2*aliveWithSameKeys < alive: // fewer than half of the live members have these keys
		return "Gossip keys differ"
	default:
		return ""
	}
}

// belongsInTable reports whether the member matches the search term or, if there is no search, has a warning.
func (r *memberRow) belongsInTable(term searchTerm) bool {
	if term == "" {
		return r.Warning != ""
	}
	return term.matches(r.Name, r.Address, r.Version)
}

// commonDomain returns the domain that all members' names share, such as ".ec2.internal". The domain starts at the
// first dot of the first member's name. The result is "" if there are fewer than two members, or if some name lacks
// that suffix.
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
