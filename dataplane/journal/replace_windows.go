package journal

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/windows"
)

// syncDir is a no-op. Windows cannot sync directories, and its file systems journal renames.
func syncDir(string) error { return nil }

// replaceFile renames a file, overwriting the destination. Windows rejects the rename while a reader has the
// destination open, so it retries for about 500ms.
func replaceFile(from, to string) error {
	const (
		maxAttempts = 50
		retryDelay  = 10 * time.Millisecond
	)
	for attempt := 1; ; attempt++ {
		err := os.Rename(from, to)
		inUse := errors.Is(err, windows.ERROR_ACCESS_DENIED) || errors.Is(err, windows.ERROR_SHARING_VIOLATION)
		if !inUse || attempt == maxAttempts {
			return err
		}
		time.Sleep(retryDelay)
	}
}
