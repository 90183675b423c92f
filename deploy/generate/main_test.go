//go:build chart

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/unstale/unstale/test/integration/chart"
)

func TestGeneratedFilesAreUpToDate(t *testing.T) {
	t.Chdir("../..")
	for _, g := range generators(chart.Helm(t)) {
		files, err := g.generate()
		if err != nil {
			t.Fatalf("generate %s: %v", g.dir, err)
		}
		for name, want := range files {
			path := filepath.Join(g.dir, name)
			got, err := os.ReadFile(path)
			if err != nil {
				t.Error(err)
			} else if !bytes.Equal(got, want) {
				t.Errorf("%s is out of date; run make generate", path)
			}
		}
	}
}
