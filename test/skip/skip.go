// Package skip holds the only two conditions under which a test may be skipped.
package skip

import (
	"os"
	"testing"
)

// IfShort skips the test under go test -short, which runs only fast tests that need nothing but the Go toolchain.
func IfShort(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping in short mode: " + reason)
	}
}

// OutsideCI skips a test because an optional prerequisite is missing. CI provides every prerequisite, so the test
// fails instead if the environment variable CI is set.
func OutsideCI(t testing.TB, missing error) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatalf("missing prerequisite: %v", missing)
	}
	t.Skipf("missing prerequisite: %v", missing)
}
