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
	journalName      = "journal"
	quarantineSuffix = ".damaged"
	journalHeader    = "unstale journal v1 sha256:"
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
	var checkpoint podip.Checkpoint
	err := d.readFile(journalName, func(data []byte) (err error) {
		checkpoint, err = parseJournal(data)
		return err
	})
	return checkpoint, err
}

// readFile passes the named file to parse, if it exists. Errors from parse are returned as *CorruptError.
func (d JournalDir) readFile(name string, parse func([]byte) error) error {
	file := filepath.Join(string(d), name)
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	case !info.Mode().IsRegular():
		return &CorruptError{file, "not a regular file"}
	case info.Size() > maxJournalBytes:
		return &CorruptError{file, fmt.Sprintf("size of %d bytes exceeds the limit of %d", info.Size(), maxJournalBytes)}
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the journal: %w; check kernel.stateDir", err)
	}
	if err := parse(data); err != nil {
		return &CorruptError{file, err.Error()}
	}
	return nil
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
	if err := d.writeAtomic(journalName, formatJournal(checkpoint)); err != nil {
		return fmt.Errorf("write the journal: %w; check kernel.stateDir and its disk", err)
	}
	return nil
}

// writeAtomic replaces the named file, so that a crash or power failure leaves either the old or the new contents.
func (d JournalDir) writeAtomic(name string, data []byte) (err error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	file := filepath.Join(string(d), name)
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

// formatJournal encodes checkpoint as a checksum header followed by JSON with one line per pod.
func formatJournal(checkpoint podip.Checkpoint) []byte {
	var body bytes.Buffer
	fmt.Fprintf(&body, "{\"boot\": %s, \"pods\": [", mustJSON(checkpoint.BootID))
	for i, p := range checkpoint.Pods {
		if i > 0 {
			body.WriteByte(',')
		}
		body.WriteByte('\n')
		body.Write(mustJSON(p))
	}
	body.WriteString("\n]}\n")
	return prependChecksum(body.Bytes())
}

// mustJSON marshals a value that consists of strings, numbers and IPs.
func mustJSON(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		// Unreachable: strings, numbers and IPs always marshal.
		panic(fmt.Sprintf("scrub: marshal journal: %v", err))
	}
	return text
}

// checksum returns the SHA-256 digest of data in hex.
func checksum(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// prependChecksum returns body preceded by a header line with the format version and a checksum.
func prependChecksum(body []byte) []byte {
	return append(fmt.Appendf(nil, "%s%s\n", journalHeader, checksum(body)), body...)
}

// verifyChecksum validates the header line that prependChecksum added, and returns the body.
func verifyChecksum(data []byte) ([]byte, error) {
	header, body, _ := bytes.Cut(data, []byte{'\n'})
	sum, ok := bytes.CutPrefix(header, []byte(journalHeader))
	switch {
	case len(data) == 0:
		return nil, errors.New("file is empty")
	case !ok:
		return nil, fmt.Errorf("first line does not start with %q; another version of unstale may have written it", journalHeader)
	case string(sum) != checksum(body):
		return nil, errors.New("checksum mismatch")
	}
	return body, nil
}

// parseJournal decodes and validates the output of formatJournal.
func parseJournal(data []byte) (podip.Checkpoint, error) {
	body, err := verifyChecksum(data)
	if err != nil {
		return podip.Checkpoint{}, err
	}
	var checkpoint podip.Checkpoint
	if err := json.Unmarshal(body, &checkpoint); err != nil {
		return podip.Checkpoint{}, err
	}
	seen := map[string]bool{}
	for i := range checkpoint.Pods {
		p := &checkpoint.Pods[i]
		hasIP := len(p.PrimaryIPs)+len(p.SecondaryIPs) > 0
		if p.UID == "" || seen[p.UID] || p.GraceSeconds < 0 || !hasIP {
			return podip.Checkpoint{}, fmt.Errorf("invalid record for pod %s (UID %s)", p.PodRef, p.UID)
		}
		seen[p.UID] = true
		for _, list := range [][]netip.Addr{p.PrimaryIPs, p.SecondaryIPs} {
			for k, ip := range list {
				if !ip.IsValid() {
					return podip.Checkpoint{}, fmt.Errorf("pod %s has an empty IP", p.PodRef)
				}
				list[k] = ip.Unmap().WithZone("")
			}
		}
	}
	return checkpoint, nil
}
