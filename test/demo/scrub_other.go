//go:build !linux

package main

import (
	"context"
	"fmt"
)

func (*cluster) showScrub(context.Context, *fleet) error {
	fmt.Println("    Skipping the ipset scrub: it requires root on Linux.")
	return nil
}
