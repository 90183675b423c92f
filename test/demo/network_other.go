//go:build !linux

package main

import (
	"context"
	"errors"
)

// network is the host's own network, because only Linux has network namespaces.
type network struct{ ipsetErr, bpfErr, serviceErr error }

func newNetwork(string) *network {
	err := errors.New("Linux")
	return &network{ipsetErr: err, bpfErr: err, serviceErr: err}
}

func (*network) isPrivate() bool          { return false }
func (*network) do(fn func() error) error { return fn() }
func (*network) close()                   {}

func rerunInUserNamespace(context.Context) (exitCode int, ok bool) { return 0, false }

func (*demo) showIPSet(context.Context) error       { return errors.ErrUnsupported }
func (*demo) showBPFMap(context.Context) error      { return errors.ErrUnsupported }
func (*demo) showDeadBackend(context.Context) error { return errors.ErrUnsupported }
