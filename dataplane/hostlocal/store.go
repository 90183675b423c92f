package hostlocal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
)

const (
	// lockFile is the file in a network's directory on which the plugin holds flock(2) while it changes reservations.
	lockFile    = "lock"
	lockTimeout = 5 * time.Second
	// maxFileBytes exceeds the length of anything that fileFormat matches.
	maxFileBytes = 128
)

// fileFormat matches a sandbox ID and an interface name, which older versions of the plugin omit. Programs that reserve
// an IP for themselves can choose any ID, so only the form that containerd, CRI-O and Docker generate is accepted.
var fileFormat = regexp.MustCompile(`^([0-9a-f]{64})(\r\n\S{1,15})?\n?$`)

type reservation struct {
	dir     string
	ip      netip.Addr
	content string // empty if it is not a regular file
}

// sandbox returns "" if the file is malformed.
func (r reservation) sandbox() string {
	if match := fileFormat.FindStringSubmatch(r.content); match != nil {
		return match[1]
	}
	return ""
}

func (r reservation) entry() dataplane.Entry {
	name := r.ip.String()
	text := strings.TrimSpace(name + " " + r.sandbox())
	return dataplane.Entry{Table: r.dir, IP: r.ip, Text: text, Key: []byte(name), Value: []byte(r.content)}
}

// readNetwork does not take the lock. A file that the plugin is still writing looks malformed.
func readNetwork(dir string) ([]reservation, error) {
	if _, err := os.Lstat(filepath.Join(dir, lockFile)); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var reservations []reservation
	for _, file := range files {
		ip, err := netip.ParseAddr(file.Name())
		if err != nil || ip.Unmap().WithZone("").String() != file.Name() {
			continue // not a name that the plugin gives to a reservation
		}
		r := reservation{dir: dir, ip: ip}
		if file.Type().IsRegular() {
			r.content, err = readFile(filepath.Join(dir, file.Name()))
		}
		if err == nil {
			reservations = append(reservations, r)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return reservations, nil
}

// readFile returns "" for anything but a regular file, which it may have become since the directory was read.
func readFile(path string) (string, error) {
	file, err := os.OpenFile(path, openFlags, 0)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return "", err
	}
	content, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	return string(content), err
}

// removeUnchanged removes the files that still have the content of their findings, and records the outcomes in them.
func removeUnchanged(ctx context.Context, dir string, findings []*scrub.Finding) error {
	lock, err := os.OpenFile(filepath.Join(dir, lockFile), openFlags, 0)
	if err != nil {
		return err
	}
	defer lock.Close() // releases the lock

	// A blocking flock could not be interrupted.
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(lockTimeout))
	defer cancel()
	for err := tryLock(lock); err != nil; err = tryLock(lock) {
		if sleep.For(ctx, lockTimeout/500) != nil {
			return fmt.Errorf("lock %s: %w; look for a host-local process that hangs", lock.Name(), err)
		}
	}

	for _, f := range findings {
		path := filepath.Join(dir, string(f.Key))
		content, err := readFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if content != string(f.Value) {
			f.Decision = verdict.Wait.Because(verdict.Modified, "the plugin has released or reassigned the IP in the meantime")
			continue
		}
		if err := os.Remove(path); err != nil {
			return err
		}
		f.Removed = true
	}
	return nil
}

func describeError(dir string, err error) *dataplane.TableError {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return dataplane.Errorf(v1alpha1.NotInstalled, "host-local has not used %s; check kernel.hostLocalNetworks: %v", dir, err)
	case errors.Is(err, fs.ErrPermission):
		return dataplane.Errorf(v1alpha1.Forbidden, "%v; run as root", err)
	}
	return dataplane.Errorf(v1alpha1.Unavailable, "check %s: %v", dir, err)
}
