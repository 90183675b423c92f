package scrub

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/unstale/unstale/dataplane/podip"
)

const (
	journalName    = "journal"
	quarantineName = "journal.damaged"
	journalHeader  = "unstale journal v1 sha256:"
	// maxJournalBytes limits the file size that Load accepts. It is far more than podip.MaxReleases releases and a
	// node's pods require.
	maxJournalBytes = 16 << 20
)

// JournalDir is the directory that holds the journal, a human-readable file containing a podip.Checkpoint. It supports
// one writer and concurrent readers.
type JournalDir string

// CorruptError reports that the journal exists but is invalid.
type CorruptError struct {
	File   string
	Reason string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("journal %s is corrupt: %s; entries of previously released IPs are only reported", e.File,
		e.Reason)
}

// Load reads the journal. It returns an empty checkpoint if there is none, and a *CorruptError if it is invalid.
func (d JournalDir) Load() (podip.Checkpoint, error) {
	file := filepath.Join(string(d), journalName)
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return podip.Checkpoint{}, nil
	case err != nil:
		return podip.Checkpoint{}, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	case !info.Mode().IsRegular():
		return podip.Checkpoint{}, &CorruptError{file, "not a regular file"}
	case info.Size() > maxJournalBytes:
		return podip.Checkpoint{}, &CorruptError{file, fmt.Sprintf("size of %d bytes exceeds the limit of %d",
			info.Size(), maxJournalBytes)}
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return podip.Checkpoint{}, fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	}
	j, err := parseJournal(data)
	if err != nil {
		return podip.Checkpoint{}, &CorruptError{file, err.Error()}
	}
	return j, nil
}

// Quarantine renames the journal to journal.damaged for inspection, replacing any previous such file.
func (d JournalDir) Quarantine() error {
	return replaceFile(filepath.Join(string(d), journalName), filepath.Join(string(d), quarantineName))
}

// Save atomically replaces the journal, creating the directory if needed.
func (d JournalDir) Save(j podip.Checkpoint) error {
	if err := d.writeAtomic(formatJournal(j)); err != nil {
		return fmt.Errorf("write the journal: %w; check kernel.stateDir and its disk", err)
	}
	return nil
}

func (d JournalDir) writeAtomic(data []byte) (err error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	file := filepath.Join(string(d), journalName)
	// Use a fixed name so that crashes leave at most one temporary file.
	f, err := os.OpenFile(file+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := replaceFile(file+".new", file); err != nil {
		return err
	}
	return syncDir(string(d))
}

// formatJournal encodes j as a checksum header followed by JSON with one line per pod.
func formatJournal(j podip.Checkpoint) []byte {
	var body bytes.Buffer
	fmt.Fprintf(&body, "{\"boot\": %s, \"pods\": [", mustJSON(j.BootID))
	for i, p := range j.Pods {
		if i > 0 {
			body.WriteByte(',')
		}
		body.WriteByte('\n')
		body.Write(mustJSON(p))
	}
	body.WriteString("\n]}\n")
	return append(fmt.Appendf(nil, "%s%s\n", journalHeader, checksum(body.Bytes())), body.Bytes()...)
}

func mustJSON(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		// Unreachable: strings, numbers and IPs always marshal.
		panic(fmt.Sprintf("scrub: marshal journal: %v", err))
	}
	return text
}

func checksum(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// parseJournal decodes and validates the output of formatJournal.
func parseJournal(data []byte) (podip.Checkpoint, error) {
	header, body, _ := bytes.Cut(data, []byte{'\n'})
	sum, ok := bytes.CutPrefix(header, []byte(journalHeader))
	switch {
	case len(data) == 0:
		return podip.Checkpoint{}, errors.New("file is empty")
	case !ok:
		return podip.Checkpoint{}, fmt.Errorf(
			"first line does not start with %q; another version of unstale may have written it", journalHeader)
	case string(sum) != checksum(body):
		return podip.Checkpoint{}, errors.New("checksum mismatch")
	}
	var j podip.Checkpoint
	if err := json.Unmarshal(body, &j); err != nil {
		return podip.Checkpoint{}, err
	}
	seen := map[string]bool{}
	for i := range j.Pods {
		p := &j.Pods[i]
		if p.UID == "" || seen[p.UID] || p.GraceSeconds < 0 || len(p.PrimaryIPs)+len(p.SecondaryIPs) == 0 {
			return podip.Checkpoint{}, fmt.Errorf("invalid record for pod %s (UID %s)", p.PodRef, p.UID)
		}
		seen[p.UID] = true
		for _, list := range [][]netip.Addr{p.PrimaryIPs, p.SecondaryIPs} {
			for k, a := range list {
				if !a.IsValid() {
					return podip.Checkpoint{}, fmt.Errorf("pod %s has an empty IP", p.PodRef)
				}
				list[k] = a.Unmap().WithZone("")
			}
		}
	}
	return j, nil
}
