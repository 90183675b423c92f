package advice

import (
	"regexp"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
)

// TestRecoveryPrecedesGivingUpData also verifies that the advice says nothing about what exists elsewhere, because unstale sees
// no replicas.
func TestRecoveryPrecedesGivingUpData(t *testing.T) {
	stepFor := func(v storage.LocalVolume) string {
		v.Claim, v.ClaimListed = "shop/data", true
		findings := []storage.Finding{{Volume: &v}}
		return NextStep(&scan.Node{Node: stuck.Node{Name: "w", State: stuck.Deleted}, Storage: findings}, Cluster{Complete: true}).Instruction
	}
	for name, tc := range map[string]struct{ text, want string }{
		"claim":      {stepFor(storage.LocalVolume{}), "recover the data.*Deleting the claim"},
		"kept claim": {stepFor(storage.LocalVolume{Kept: true}), "recover the data.*give up"},
		"help":       {verdict.LookupHelp(string(verdict.PinnedToDeletedNode)).Advice, "recover the data.*Delete the claim.*Retain.*erases the data and its replicas"},
	} {
		if !regexp.MustCompile(tc.want).MatchString(tc.text) || strings.Contains(tc.text, "elsewhere") {
			t.Errorf("%s: got %q, want a match of %q without the word elsewhere", name, tc.text, tc.want)
		}
	}
}
