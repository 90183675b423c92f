//go:build !windows

package scrub

import (
	"errors"
	"os"
)

// replace renames a file to the name of another.
func replace(from, to string) error { return os.Rename(from, to) }

// syncDir makes a rename in the directory last through a loss of power.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
