package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// repoRoot is the path of the repository root.
const repoRoot = "../.."

// TestImageIsReproducible verifies that the digest depends neither on the checkout path nor on the Git configuration.
func TestImageIsReproducible(t *testing.T) {
	framework.SkipIfShort(t, "requires make")
	checkout, err := filepath.Abs(repoRoot)
	if err != nil {
		t.Fatal(err)
	}
	// A symlink gives the compiler different absolute paths for the same files.
	symlink := filepath.Join(t.TempDir(), "elsewhere")
	if err := os.Symlink(checkout, symlink); err != nil {
		t.Fatal(err)
	}

	// build runs make image in dir with Git's core.abbrev set to abbrev, and returns the digest.
	build := func(dir, abbrev string) string {
		t.Helper()
		archive := filepath.Join(t.TempDir(), "image.tar")
		cmd := exec.CommandContext(t.Context(), "make", "image", "ARCHIVE="+archive, "ARCHITECTURES="+runtime.GOARCH)
		cmd.Dir = dir // also sets PWD in cmd.Environ
		// By default, the length of an abbreviated commit depends on the size of the clone.
		cmd.Env = append(cmd.Environ(), "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=core.abbrev", "GIT_CONFIG_VALUE_0="+abbrev)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("make image: %v: %s", err, out)
		}
		digest := regexp.MustCompile(`sha256:[0-9a-f]{64}`).FindString(string(out))
		if digest == "" {
			t.Fatalf("no digest in %s", out)
		}
		return digest
	}

	direct := build(checkout, "7")
	linked := build(symlink, "9")
	if direct != linked {
		t.Errorf("got digest %s in the checkout and %s through a symlink, want them equal", direct, linked)
	}
}

func TestNewImageErrors(t *testing.T) {
	for _, test := range []struct {
		date     string
		binaries []string
		want     string
	}{
		{date: "unknown", binaries: nil, want: "no binaries specified"},
		{date: "unknown", binaries: []string{"amd64=/nowhere/unstale"}, want: "read the amd64 binary"},
		{date: "unknown", binaries: []string{"bin/unstale"}, want: `"bin/unstale" must have the form ARCH=PATH`},
		{date: "yesterday", binaries: []string{"amd64=/nowhere/unstale"}, want: "parse -date"},
	} {
		_, err := newImage("name", "version", "commit", test.date, test.binaries)
		if err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("newImage(%q, %q): got error %v, want %q", test.date, test.binaries, err, test.want)
		}
	}
}
