package framework

import "testing"

// SkipIfShort skips the test under go test -short, which runs only fast tests that need nothing but the Go toolchain.
func SkipIfShort(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping in short mode: " + reason)
	}
}
