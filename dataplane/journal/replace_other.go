//go:build !windows

package journal

import (
	"errors"
	"os"
)

func replaceFile(from, to string) error { return os.Rename(from, to) }

// syncDir fsyncs dir so that a rename survives a power failure.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
