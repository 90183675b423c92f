// Package journal keeps the files that let kernel scrubbing continue after the agent has restarted.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/unstale/unstale/dataplane/podip"
)

const (
	checkpointFile   = "journal"
	quarantineSuffix = ".damaged"
	// MaxBytes limits the size of each file. It is far more than podip.MaxReleases releases and a node's pods require.
	MaxBytes = 16 << 20
)

// Dir is the directory that holds the journal: a podip.Checkpoint as JSON, and the files of other packages. It supports one writer
// for each file, and concurrent readers.
type Dir string

// CorruptError reports that the journal exists but is invalid.
type CorruptError struct {
	File   string
	Reason string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("journal %s is corrupt: %s", e.File, e.Reason)
}

// Load reads the pod checkpoint. It returns an empty one if there is none, and a *CorruptError if it is invalid.
func (d Dir) Load() (podip.Checkpoint, error) {
	data, found, err := d.ReadFile(checkpointFile)
	if err != nil || !found {
		return podip.Checkpoint{}, err
	}
	checkpoint, err := Parse(data)
	if err != nil {
		return podip.Checkpoint{}, &CorruptError{File: d.Path(checkpointFile), Reason: err.Error()}
	}
	return checkpoint, nil
}

// Path returns the path of the named file.
func (d Dir) Path(name string) string { return filepath.Join(string(d), name) }

// ReadFile returns a *CorruptError if the file is not a regular file or is too large.
func (d Dir) ReadFile(name string) (data []byte, found bool, err error) {
	file := d.Path(name)
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, false, nil
	case err != nil:
		return nil, false, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	case !info.Mode().IsRegular():
		return nil, false, &CorruptError{File: file, Reason: "not a regular file"}
	case info.Size() > MaxBytes:
		reason := fmt.Sprintf("size of %d bytes exceeds the limit of %d", info.Size(), MaxBytes)
		return nil, false, &CorruptError{File: file, Reason: reason}
	}

	data, err = os.ReadFile(file)
	if err != nil {
		return nil, false, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	}
	return data, true, nil
}

// Quarantine renames the corrupt file for inspection, replacing any previously quarantined copy.
func (e *CorruptError) Quarantine() error {
	if err := replaceFile(e.File, e.File+quarantineSuffix); err != nil {
		return fmt.Errorf("quarantine corrupt journal: %w", err)
	}
	return nil
}

// Save atomically replaces the pod checkpoint, creating the directory if needed.
func (d Dir) Save(checkpoint podip.Checkpoint) error {
	data, err := json.Marshal(checkpoint)
	if err != nil {
		return err
	}
	if err := d.WriteFile(checkpointFile, data); err != nil {
		return fmt.Errorf("write the journal: %w; check kernel.stateDir and its disk", err)
	}
	return nil
}

// WriteFile replaces the named file, so that a crash or power failure leaves either the old or the new contents.
func (d Dir) WriteFile(name string, data []byte) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}

	file := d.Path(name)
	tempFile := file + ".new" // a fixed name, so that crashes leave at most one temporary file
	f, err := os.OpenFile(tempFile, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := replaceFile(tempFile, file); err != nil {
		return err
	}
	return syncDir(string(d))
}

// Parse decodes and validates a checkpoint.
func Parse(data []byte) (podip.Checkpoint, error) {
	var checkpoint podip.Checkpoint
	if err := json.Unmarshal(data, &checkpoint); err != nil {
		return podip.Checkpoint{}, err
	}

	seenUIDs := map[string]bool{}
	for i := range checkpoint.Pods {
		pod := &checkpoint.Pods[i]
		if pod.UID == "" || seenUIDs[pod.UID] || len(pod.IPs) == 0 || pod.GraceSeconds < 0 {
			return podip.Checkpoint{}, fmt.Errorf("invalid record for pod %s (UID %s)", pod.PodRef, pod.UID)
		}
		seenUIDs[pod.UID] = true

		for ip := range pod.IPs {
			if !ip.IsValid() || ip != ip.Unmap().WithZone("") { // as in dataplane.Entry
				return podip.Checkpoint{}, fmt.Errorf("pod %s has the invalid IP %q", pod.PodRef, ip)
			}
		}
	}
	return checkpoint, nil
}
