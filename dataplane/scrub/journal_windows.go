package scrub

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/windows"
)

// syncDir has nothing to do: Windows has no sync of directories, and its file systems log renames.
func syncDir(string) error { return nil }

// replace renames a file to the name of another. Windows refuses that while somebody reads the other, which takes a
// moment only.
func replace(from, to string) error {
	for tries := 1; ; tries++ {
		err := os.Rename(from, to)
		if tries == 50 || !errors.Is(err, windows.ERROR_ACCESS_DENIED) &&
			!errors.Is(err, windows.ERROR_SHARING_VIOLATION) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}
