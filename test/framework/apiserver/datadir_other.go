//go:build !unix

package apiserver

import "os"

// newDataDir creates a directory for a server's data, and returns a function that removes it.
func newDataDir() (string, func() error, error) {
	dir, err := os.MkdirTemp("", "unstale-apiserver-")
	return dir, func() error { return os.RemoveAll(dir) }, err
}
