package hostlocal

import (
	"os"

	"golang.org/x/sys/unix"
)

// openFlags neither follow a symbolic link nor wait for the writer of a FIFO.
const openFlags = os.O_RDONLY | unix.O_NOFOLLOW | unix.O_NONBLOCK

func tryLock(file *os.File) error { return unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) }
