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

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

var mapTypes = map[ebpf.MapType]MapType{ebpf.Hash: MapHash, ebpf.LRUHash: MapLRUHash}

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
		return nil, dataplane.Errorf(v1alpha1.Invalid, "find maps %s: %v; check the pin path", t.PinPath, err)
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

// diagnoseMissingPin inspects the closest existing parent directory to explain why PinPath matched no map.
func (t *Table) diagnoseMissingPin() error {
	dir := filepath.Dir(t.PinPath)
	onBPFFS, err := isOnBPFFS(dir)
	for err != nil && dir != "/" && dir != "." {
		dir = filepath.Dir(dir)
		onBPFFS, err = isOnBPFFS(dir)
	}

	foundParent := err == nil
	if foundParent && !onBPFFS {
		return dataplane.Errorf(v1alpha1.NotInstalled,
			"map %s not found: no BPF file system at %s; mount it into the pod or wait for the network plugin to start",
			t.PinPath, dir)
	}
	if foundParent && t.isGlob() {
		if _, err := os.ReadDir(dir); errors.Is(err, fs.ErrPermission) { // filepath.Glob ignores this error
			return dataplane.Errorf(v1alpha1.Forbidden,
				"find maps %s: permission denied for %s; grant the agent read access to the directory", t.PinPath, dir)
		}
	}
	return dataplane.Errorf(v1alpha1.NotInstalled,
		"map %s not found; the network plugin may not be running on this node", t.PinPath)
}

func isOnBPFFS(path string) (bool, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return false, err
	}
	return stat.Type == unix.BPF_FS_MAGIC, nil
}

// openMap opens a pinned map read-write. This mode also gives a better error if the pin is a BPF link: the error names
// the wrong object type, whereas a read-only open fails with a generic EINVAL.
func openMap(pin string) (*ebpf.Map, *dataplane.TableError) {
	m, err := ebpf.LoadPinnedMap(pin, nil)
	if err == nil {
		return m, nil
	}

	onBPFFS, statErr := isOnBPFFS(pin)
	switch {
	case errors.Is(err, fs.ErrNotExist): // unpinned since resolvePins
		return nil, dataplane.Errorf(v1alpha1.NotInstalled, "map %s no longer exists", pin)
	case statErr == nil && !onBPFFS:
		return nil, dataplane.Errorf(v1alpha1.Invalid, "open map %s: file is not on a BPF file system; check the pin path", pin)
	case isDirectory(pin):
		return nil, dataplane.Errorf(v1alpha1.Invalid, "open map %s: path is a directory; check the pin path", pin)
	case errors.Is(err, unix.EROFS):
		return nil, dataplane.Errorf(v1alpha1.Forbidden,
			"open map %s for writing: %v; mount the BPF file system read-write to allow removals", pin, err)
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return nil, dataplane.Errorf(v1alpha1.Forbidden,
			"open map %s for writing: %v; the agent needs CAP_BPF (CAP_SYS_ADMIN before Linux 5.8) and access to the file",
			pin, err)
	case strings.Contains(err.Error(), "is not a Map"): // cilium/ebpf has no sentinel error for this
		return nil, dataplane.Errorf(v1alpha1.Invalid, "open map %s: pinned object is not a map; check the pin path", pin)
	default:
		return nil, dataplane.Errorf(v1alpha1.Unavailable, "open map %s: %v", pin, err)
	}
}

// findLayout returns the first layout that m matches. If there is none, the error describes the mismatch with t.Layout.
func (t *Table) findLayout(pin string, m *ebpf.Map) (*Layout, error) {
	err := t.validateMap(pin, m)
	if err == nil {
		return &t.Layout, nil
	}
	for i := range t.OtherLayouts {
		if t.OtherLayouts[i].validateMap(pin, m) == nil {
			return &t.OtherLayouts[i], nil
		}
	}
	return nil, err
}

func (l *Layout) validateMap(pin string, m *ebpf.Map) error {
	mismatch := func(property string, got, want any) error {
		return dataplane.Errorf(v1alpha1.Invalid,
			"skipping map %s: its %s is %v, expected %v; check that the layout matches the network plugin version",
			pin, property, got, want)
	}

	mapType, supported := mapTypes[m.Type()]
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	want := l.Expect // zero values match any map
	switch {
	case !supported:
		return mismatch("type", m.Type(), "Hash or LRUHash")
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
			return fmt.Errorf("get the name of map %s: %w", pin, err)
		}
		if info.Name != want.Name {
			return mismatch("name", info.Name, want.Name)
		}
	}

	if errs := l.validateFor(int(m.KeySize()), nil); len(errs) > 0 {
		return dataplane.Errorf(v1alpha1.Invalid, "skipping map %s: %v", pin, errs[0])
	}
	return nil
}
