package status

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

func TestReasonsAreDocumented(t *testing.T) {
	reasons, states, _ := strings.Cut(framework.ReadFile(t, "../docs/reasons.md"), "A target is in one of these states")
	states, _, _ = strings.Cut(states, "## Nodes")
	framework.AssertConstantsDocumented(t, reasons, "(?m)^\\| (?:Keep|Wait|Remove|object|pods) \\| `(\\w+)` \\|", "verdict/reason.go", "Reason")
	framework.AssertConstantsDocumented(t, states, "(?m)^\\| `(\\w+)` \\|", "api/v1alpha1/types.go", "State")
}
