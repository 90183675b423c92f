package server

import (
	"time"
)

type memberSection struct {
	Alive, Departed int
	Versions        []valueCount         // of live members
	Rows            truncated[memberRow] // members with a warning, or those that match the search
	Names           truncated[memberRow] // live members
	Expanded        bool                 // whether Names is visible by default
}

type memberRow struct {
	Member
	Warning    string // empty if the member is healthy
	DepartedAt timestamp
}

// newMemberSection counts all members, even during a search.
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

	var tableRows, aliveRows []memberRow
	for _, m := range members {
		row := memberRow{
			Member:     m,
			DepartedAt: timestamp{time: m.Since, now: now},
		}
		switch {
		case m.State != MemberAlive:
			row.Warning = "Departed"
		case !m.Eligible:
			row.Warning = "Ineligible"
		case 2*aliveByKeySet[m.KeySet] < alive:
			row.Warning = "Gossip keys differ"
		}

		if m.State == MemberAlive {
			aliveRows = append(aliveRows, row)
		}
		if (term != "" || row.Warning != "") && term.matches(m.Name, m.Address, m.Version) {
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
	}
}
