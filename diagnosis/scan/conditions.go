package scan

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
)

// mergeConditions combines the locations of one list whose condition types differ only in their prefix, or only in their suffix,
// such as Ready-NODE and Synced-NODE. One target then removes all conditions of a node together. The result has no Entries for those.
func mergeConditions(locations []Location) (merged []Location) {
	for _, l := range locations {
		i := slices.IndexFunc(merged, func(m Location) bool {
			samePrefix, sameSuffix := m.Prefix == l.Prefix && m.otherPrefixes == nil, m.Suffix == l.Suffix && m.otherSuffixes == nil
			return m.Path == l.Path && m.isConditionPattern() && l.isConditionPattern() && m.ReportOnly == l.ReportOnly && (samePrefix || sameSuffix)
		})
		if i < 0 {
			merged = append(merged, l)
			continue
		}
		m := &merged[i]
		if m.Prefix == l.Prefix {
			m.otherSuffixes = append(m.otherSuffixes, l.Suffix)
		} else {
			m.otherPrefixes = append(m.otherPrefixes, l.Prefix)
		}
		m.Existing, m.Entries = max(m.Existing, l.Existing), nil
		m.PossiblyStale = sets.List(sets.New(m.PossiblyStale...).Insert(l.PossiblyStale...))
		m.Unrelated = sets.List(sets.New(m.Unrelated...).Insert(l.Unrelated...))
	}
	return merged
}

func (l *Location) isConditionPattern() bool { return l.Prefix+l.Suffix != "" && !l.InMetadata() }

// anyOf returns an expression that matches one of the texts, and prefers the longest.
func anyOf(first string, others []string) string {
	if len(others) == 0 {
		return regexp.QuoteMeta(first)
	}
	texts := append([]string{first}, others...)
	slices.SortFunc(texts, func(a, b string) int { return cmp.Or(cmp.Compare(len(b), len(a)), cmp.Compare(a, b)) })
	for i := range texts {
		texts[i] = regexp.QuoteMeta(texts[i])
	}
	return "(?:" + strings.Join(texts, "|") + ")"
}
