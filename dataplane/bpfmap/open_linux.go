package bpfmap

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// mapTypes lists the supported map types.
var mapTypes = map[ebpf.MapType]MapType{ebpf.Hash: MapHash, ebpf.LRUHash: MapLRUHash, ebpf.LPMTrie: MapLPMTrie}

// isForbidden reports whether err is a TableError with the state Forbidden.
func isForbidden(err error) bool {
	tableErr, ok := errors.AsType[*dataplane.TableError](err)
	return ok && tableErr.State == v1alpha1.Forbidden
}

// tableErrorf returns a TableError with a formatted message.
func tableErrorf(state v1alpha1.State, format string, args ...any) *dataplane.TableError {
	return &dataplane.TableError{State: state, Message: fmt.Sprintf(format, args...)}
}

// resolvePins expands PinPath to the paths of existing pins. It returns an error if there are none.
func (t *Table) resolvePins() ([]string, error) {
	if !t.isGlob() {
		_, err := os.Stat(t.PinPath)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
			return nil, t.diagnoseMissingPin()
		}
		return []string{t.PinPath}, nil // openMap reports any other error
	}

	pins, err := filepath.Glob(t.PinPath)
	if err != nil {
		return nil, tableErrorf(v1alpha1.Invalid, "find maps %s: %v; check the pin path", t.PinPath, err)
	}
	// The glob may also match directories.
	pins = slices.DeleteFunc(pins, isDirectory)
	if len(pins) == 0 {
		return nil, t.diagnoseMissingPin()
	}
	return pins, nil
}

func (t *Table) isGlob() bool { return strings.ContainsAny(t.PinPath, `*?[\`) }

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// isPermissionDenied reports whether opening dir is forbidden. filepath.Glob silently ignores this error.
func isPermissionDenied(dir string) bool {
	f, err := os.Open(dir)
	if err == nil {
		f.Close()
	}
	return errors.Is(err, fs.ErrPermission)
}

// diagnoseMissingPin explains why PinPath matched no map. It inspects the closest existing parent directory to tell
// whether the BPF file system is not mounted, the directory cannot be listed, or the map just does not exist.
func (t *Table) diagnoseMissingPin() error {
	dir := filepath.Dir(t.PinPath)
	onBPFFS, err := isOnBPFFS(dir)
	for err != nil && dir != "/" && dir != "." {
		dir = filepath.Dir(dir)
		onBPFFS, err = isOnBPFFS(dir)
	}

	foundParent := err == nil
	if foundParent && !onBPFFS {
		return tableErrorf(v1alpha1.NotInstalled,
			"map %s not found: no BPF file system at %s; mount it into the pod or wait for the network plugin to start",
			t.PinPath, dir)
	}
	if foundParent && t.isGlob() && isPermissionDenied(dir) {
		return tableErrorf(v1alpha1.Forbidden,
			"find maps %s: permission denied for %s; grant the agent read access to the directory", t.PinPath, dir)
	}
	return tableErrorf(v1alpha1.NotInstalled,
		"map %s not found; the network plugin may not be running on this node", t.PinPath)
}

// isOnBPFFS reports whether path is on a BPF file system. It fails if path does not exist or is not accessible.
func isOnBPFFS(path string) (bool, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return false, err
	}
	return stat.Type == unix.BPF_FS_MAGIC, nil
}

// openMap opens a pinned map read-write. This mode also gives a better error if the pin is a BPF link: the error names
// the wrong object type, whereas a read-only open fails with a generic EINVAL.
func openMap(pin string) (*ebpf.Map, error) {
	m, err := ebpf.LoadPinnedMap(pin, nil)
	if err != nil {
		return nil, diagnoseOpenError(pin, err)
	}
	return m, nil
}

// diagnoseOpenError converts an error from opening pin read-write to a TableError that names the likely cause.
func diagnoseOpenError(pin string, err error) error {
	if errors.Is(err, fs.ErrNotExist) { // unpinned since resolvePins
		return tableErrorf(v1alpha1.NotInstalled, "map %s no longer exists", pin)
	}

	onBPFFS, statErr := isOnBPFFS(pin)
	switch {
	case statErr == nil && !onBPFFS:
		return tableErrorf(v1alpha1.Invalid, "open map %s: file is not on a BPF file system; check the pin path", pin)
	case isDirectory(pin):
		return tableErrorf(v1alpha1.Invalid, "open map %s: path is a directory; check the pin path", pin)
	case errors.Is(err, unix.EROFS):
		return tableErrorf(v1alpha1.Forbidden,
			"open map %s for writing: %v; mount the BPF file system read-write to allow removals", pin, err)
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return tableErrorf(v1alpha1.Forbidden,
			"open map %s for writing: %v; the agent needs CAP_BPF (CAP_SYS_ADMIN before Linux 5.8) and access to the file",
			pin, err)
	case strings.Contains(err.Error(), "is not a Map"): // cilium/ebpf has no sentinel error for this
		return tableErrorf(v1alpha1.Invalid, "open map %s: pinned object is not a map; check the pin path", pin)
	default:
		return tableErrorf(v1alpha1.Unavailable, "open map %s: %v", pin, err)
	}
}

// validateMap returns an error unless m has a supported type, has the properties in Layout.Expect, and has keys and
// values that are large enough for the fields of the layout.
func (t *Table) validateMap(pin string, m *ebpf.Map) error {
	mismatch := func(property string, got, want any) error {
		return tableErrorf(v1alpha1.Invalid,
			"skipping map %s: its %s is %v, expected %v; check that the layout matches the network plugin version",
			pin, property, got, want)
	}

	mapType, supported := mapTypes[m.Type()]
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	want := t.Layout.Expect // zero values match any map
	switch {
	case !supported:
		return mismatch("type", m.Type(), "Hash, LRUHash or LPMTrie")
	case want.Type != "" && want.Type != mapType:
		return mismatch("type", mapType, want.Type)
	case want.KeySize != 0 && want.KeySize != keySize:
		return mismatch("key size", keySize, want.KeySize)
	case want.ValueSize != 0 && want.ValueSize != valueSize:
		return mismatch("value size", valueSize, want.ValueSize)
	}

	if want.Name != "" {
		info, err := m.Info()
		if err != nil {
			return toTableError(pin, err)
		}
		if info.Name != want.Name {
			return mismatch("name", info.Name, want.Name)
		}
	}

	actual := MapProperties{Type: mapType, KeySize: keySize, ValueSize: valueSize}
	if errs := t.validateFor(actual, nil); len(errs) > 0 {
		return tableErrorf(v1alpha1.Invalid, "skipping map %s: %v", pin, errs[0])
	}
	return nil
}

// checkFrozen returns a Forbidden error if m is frozen, that is, read-only for user space. If the map's info is
// unavailable, it assumes that m is not frozen.
func checkFrozen(pin string, m *ebpf.Map) error {
	info, err := m.Info()
	if err == nil && info.Frozen() {
		return tableErrorf(v1alpha1.Forbidden, "map %s is frozen: entries cannot be removed", pin)
	}
	return nil
}
