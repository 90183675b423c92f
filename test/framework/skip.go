package framework

import (
	"os"
	"testing"
)

// SkipIfShort skips the test under go test -short, which runs only fast tests that need nothing but the Go toolchain.
func SkipIfShort(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping in short mode: " + reason)
	}
}

// SkipOutsideCI skips a test because an optional prerequisite is missing. CI provides every prerequisite, so the test
// fails instead if the environment variable CI is set.
func SkipOutsideCI(t testing.TB, missing error) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatalf("missing prerequisite: %v", missing)
	}
	t.Skipf("missing prerequisite: %v", missing)
}
