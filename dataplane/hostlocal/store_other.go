//go:build !linux

package hostlocal

import (
	"os"

	"github.com/unstale/unstale/dataplane"
)

const openFlags = os.O_RDONLY

func tryLock(*os.File) error { return dataplane.ErrUnsupported }
