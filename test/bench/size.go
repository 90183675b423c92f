package main

import (
	"context"
	"os"
)

var sizeBenchmark = benchmark{
	name:        "size",
	description: "size of the unstale binary; baseline: a client-go binary with leader election, built with the same flags",
	run:         measureSize,
}

// measureSize builds unstale and the leader election baseline with the same flags, and compares their file sizes.
func measureSize(ctx context.Context, r *runner) error {
	sizes := map[string]float64{}
	for _, packageDir := range []string{unstalePackage, candidatePackage} {
		binary, err := r.buildBinary(ctx, packageDir)
		if err != nil {
			return err
		}
		info, err := os.Stat(binary)
		if err != nil {
			return err
		}
		sizes[packageDir] = float64(info.Size())
	}
	r.addMetric("size/binary", "bytes", sizes[unstalePackage]).
		withBaseline("client-go with its clientset and leader election", sizes[candidatePackage])
	return nil
}
