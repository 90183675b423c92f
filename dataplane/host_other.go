//go:build !linux && !windows

package dataplane

// ReadHost returns ErrUnsupported on this platform.
func ReadHost() (HostState, error) { return HostState{}, ErrUnsupported }

// BootID returns an empty string on this platform.
func BootID() (string, error) { return "", nil }
