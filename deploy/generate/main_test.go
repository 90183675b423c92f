package main

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"testing"

	chartest "github.com/unstale/unstale/test/integration/chart"
)

// The chart's files are what the program says today, and the manifests what the chart says.
func TestCurrent(t *testing.T) {
	const chart = "../chart/unstale"
	copied, err := files("..")
	if err != nil {
		t.Fatal(err)
	}
	rendered, err := manifests(chartest.Helm(t), chart)
	if err != nil {
		t.Fatal(err)
	}
	pages, err := reference("../..")
	if err != nil {
		t.Fatal(err)
	}
	maps.Copy(pages, productsPage())
	for folder, files := range map[string]map[string][]byte{chart: copied, "../manifests": rendered,
		"../../docs": pages} {
		for name, want := range files {
			got, err := os.ReadFile(filepath.Join(folder, name))
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("%s is not current (%v); run make generate", name, err)
			}
		}
	}
}
