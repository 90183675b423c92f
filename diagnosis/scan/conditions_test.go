package scan

import (
	"regexp"
	"testing"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

func TestMergeConditions(t *testing.T) {
	at := func(path, prefix, suffix string, stale ...string) Location {
		return Location{Path: path, Prefix: prefix, Suffix: suffix, PossiblyStale: stale}
	}
	merged := mergeConditions([]Location{
		at("status.a", "Ready-", "", "gone-2"), at("status.a", "Ready-On-", "", "gone-1", "gone-2"), at("status.a", "Ready-", "-Twice"),
		at("status.b", "", "Ready"), at("status.b", "", "NotReady"),
		at(document.FinalizersPath, "a.io/", ""), at(document.FinalizersPath, "b.io/", ""),
	})
	var patterns []string
	for _, location := range merged {
		patterns = append(patterns, location.Pattern())
	}
	framework.Equal(t, patterns, []string{`^(?:Ready-On-|Ready-)(.+)$`, `^Ready-(.+)-Twice$`, `^(.+?)(?:NotReady|Ready)$`, `^a\.io/(.+)$`, `^b\.io/(.+)$`})
	framework.Equal(t, merged[0].PossiblyStale, []string{"gone-1", "gone-2"})
	framework.Equal(t, document.FirstGroup(regexp.MustCompile(patterns[0]), "Ready-On-node-1"), "node-1")
	framework.Equal(t, document.FirstGroup(regexp.MustCompile(patterns[2]), "node-1NotReady"), "node-1")
}
