//go:build unix

package apiserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// newDataDir creates a directory for a server's data, and returns a function that removes it.
//
// It also removes the directories of crashed tests, which each hold 130 MB of etcd logs. A directory is in use as long
// as its lock file is locked, and the kernel releases the lock when the owning process exits.
func newDataDir() (string, func() error, error) {
	base := filepath.Join(os.TempDir(), fmt.Sprintf("unstale-apiserver-%d", os.Getuid()))
	if err := os.MkdirAll(base, 0o700); err != nil {
		return "", nil, err
	}

	// The base lock keeps other processes from removing a new directory before it is locked.
	baseLock, err := lockFile(filepath.Join(base, "lock"), syscall.LOCK_EX)
	if err != nil {
		return "", nil, err
	}
	defer baseLock.Close()
	if err := removeAbandonedDirs(base); err != nil {
		return "", nil, err
	}

	dir, err := os.MkdirTemp(base, "server-")
	if err != nil {
		return "", nil, err
	}
	dirLock, err := lockFile(filepath.Join(dir, "lock"), syscall.LOCK_EX)
	if err != nil {
		return "", nil, err
	}
	remove := func() error { return removeLockedDir(dir, dirLock) }
	return dir, remove, nil
}

// removeAbandonedDirs removes the data directories in base that no process has locked. The caller must hold the lock of
// base.
func removeAbandonedDirs(base string) error {
	dirs, err := filepath.Glob(filepath.Join(base, "server-*"))
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		lock, err := lockFile(filepath.Join(dir, "lock"), syscall.LOCK_EX|syscall.LOCK_NB)
		if err != nil {
			continue // the directory is in use, or its owner has just removed it
		}
		if err := removeLockedDir(dir, lock); err != nil {
			return err
		}
	}
	return nil
}

// removeLockedDir removes a data directory, and then releases its lock.
func removeLockedDir(dir string, lock *os.File) error {
	removeErr := os.RemoveAll(dir)
	return errors.Join(removeErr, lock.Close())
}

// lockFile creates a file and locks it. The how argument holds the flags for flock, such as syscall.LOCK_EX. Closing
// the file releases the lock.
func lockFile(path string, how int) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), how); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}
