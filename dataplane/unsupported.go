//go:build !linux

package dataplane

import (
	"runtime"

	"github.com/unstale/unstale/api/v1alpha1"
)

// ErrUnsupported is returned by Linux-only tables on other platforms.
var ErrUnsupported = &TableError{State: v1alpha1.NotInstalled, Message: "this table type is not supported on " + runtime.GOOS}
