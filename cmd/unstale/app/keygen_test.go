package app

import (
	"regexp"
	"testing"

	"github.com/unstale/unstale/gossip"
)

// TestKeygen verifies that keygen prints a valid key file with a new key each time.
func TestKeygen(t *testing.T) {
	first := runCLI(t, "keygen").expect(t, exitOK)
	second := runCLI(t, "keygen").expect(t, exitOK)
	if first.stderr != "" || !regexp.MustCompile(`^# .*\n.+\n$`).MatchString(first.stdout) {
		t.Errorf("got the following output, want a comment and a key:\n%s%s", first.stdout, first.stderr)
	}
	oneKey, err := gossip.ParseKeys([]byte(first.stdout))
	if err != nil {
		t.Fatal(err)
	}
	// Key rotation appends the output to an existing file. ParseKeys would reject a duplicate key.
	twoKeys, err := gossip.ParseKeys([]byte(first.stdout + second.stdout))
	if err != nil {
		t.Fatal(err)
	}
	if oneKey.Hash() == twoKeys.Hash() {
		t.Error("the appended key was ignored")
	}
}

// TestKeygenUsage verifies that the help lists the steps of a key rotation, and that keygen takes no arguments.
func TestKeygenUsage(t *testing.T) {
	runCLI(t, "keygen", "--help").expect(t, exitOK, "last line", "first line", "Remove the old key")
	runCLI(t, "keygen", "32").expect(t, exitUsage)
}
