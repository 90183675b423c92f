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

// root is the module's folder.
const root = "../.."

// Whoever builds the same commit gets the same image, wherever it lies.
func TestReproducible(t *testing.T) {
	framework.SkipIfShort(t, "requires make")
	here, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	// The same files by another path, which is what a compiler would write down.
	there := filepath.Join(t.TempDir(), "elsewhere")
	if err := os.Symlink(here, there); err != nil {
		t.Fatal(err)
	}
	build := func(folder, abbreviation string) string {
		t.Helper()
		archive := filepath.Join(t.TempDir(), "image.tar")
		cmd := exec.CommandContext(t.Context(), "make", "image", "ARCHIVE="+archive, "ARCHITECTURES="+runtime.GOARCH)
		cmd.Dir = folder // and PWD
		// git abbreviates commits by how many objects a clone has.
		cmd.Env = append(cmd.Environ(), "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=core.abbrev", "GIT_CONFIG_VALUE_0="+
			abbreviation)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		digest := regexp.MustCompile(`sha256:[0-9a-f]{64}`).FindString(string(out))
		if digest == "" {
			t.Fatalf("no digest in %s", out)
		}
		return digest
	}
	if a, b := build(here, "7"), build(there, "9"); a != b {
		t.Errorf("%s here, %s elsewhere", a, b)
	}
}

func TestProgramsThatAreMissing(t *testing.T) {
	for _, test := range []struct {
		date     string
		programs []string
		want     string
	}{
		{"unknown", nil, "say which programs"},
		{"unknown", []string{"amd64=/nowhere/unstale"}, "read the program for amd64"},
		{"yesterday", []string{"amd64=/nowhere/unstale"}, "read -date"},
	} {
		if _, err := newImage("x", "v", "c", test.date, test.programs); err == nil ||
			!strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: %v", test, err)
		}
	}
}
