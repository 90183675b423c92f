package scrub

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
	journalName      = "journal"
	quarantineSuffix = ".damaged"
	// maxJournalBytes limits the file size that Load accepts. It is far more than podip.MaxReleases releases and a
	// node's pods require.
	maxJournalBytes = 16 << 20
)

// JournalDir is the directory that holds the journal: a podip.Checkpoint and the tombstones, as JSON. It supports
// one writer and concurrent readers.
type JournalDir string

// CorruptError reports that the journal exists but is invalid.
type CorruptError struct {
	File   string
	Reason string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("journal %s is corrupt: %s", e.File, e.Reason)
}

// Load reads the pod checkpoint. It returns an empty one if there is none, and a *CorruptError if it is invalid.
func (d JournalDir) Load() (podip.Checkpoint, error) {
	data, found, err := d.readFile(journalName)
	if err != nil || !found {
		return podip.Checkpoint{}, err
	}
	checkpoint, err := parseJournal(data)
	if err != nil {
		return podip.Checkpoint{}, &CorruptError{File: d.filePath(journalName), Reason: err.Error()}
	}
	return checkpoint, nil
}

func (d JournalDir) filePath(name string) string { return filepath.Join(string(d), name) }

// readFile returns a *CorruptError if the file is not a regular file or is too large.
func (d JournalDir) readFile(name string) (data []byte, found bool, err error) {
	file := d.filePath(name)
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, false, nil
	case err != nil:
		return nil, false, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	case !info.Mode().IsRegular():
		return nil, false, &CorruptError{File: file, Reason: "not a regular file"}
	case info.Size() > maxJournalBytes:
		reason := fmt.Sprintf("size of %d bytes exceeds the limit of %d", info.Size(), maxJournalBytes)
		return nil, false, &CorruptError{File: file, Reason: reason}
	}

	data, err = os.ReadFile(file)
	if err != nil {
		return nil, false, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	}
	return data, true, nil
}

// quarantine renames the corrupt file for inspection, replacing any previously quarantined copy.
func (e *CorruptError) quarantine() error {
	if err := replaceFile(e.File, e.File+quarantineSuffix); err != nil {
		return fmt.Errorf("quarantine corrupt journal: %w", err)
	}
	return nil
}

// Save atomically replaces the pod checkpoint, creating the directory if needed.
func (d JournalDir) Save(checkpoint podip.Checkpoint) error {
	data, err := json.Marshal(checkpoint)
	if err != nil {
		return err
	}
	if err := d.writeAtomic(journalName, data); err != nil {
		return fmt.Errorf("write the journal: %w; check kernel.stateDir and its disk", err)
	}
	return nil
}

// writeAtomic replaces the named file, so that a crash or power failure leaves either the old or the new contents.
func (d JournalDir) writeAtomic(name string, data []byte) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}

	file := d.filePath(name)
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

func parseJournal(data []byte) (podip.Checkpoint, error) {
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
