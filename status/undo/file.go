package undo

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/unstale/unstale/status"
)

// Writer appends records to an undo file, one JSON object per line. It is safe for concurrent use.
type Writer struct {
	mu      sync.Mutex
	out     io.Writer
	file    *os.File // set if the Writer created the file, and so may truncate it
	size    int64    // bytes of complete records
	partial bool     // the output ends with an incomplete line
}

// NewWriter returns a Writer for an existing stream, such as standard output.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Create returns a Writer for a new file that only its owner can read. It fails if the file exists.
func Create(name string) (*Writer, error) {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	if dir, err := os.Open(filepath.Dir(name)); err == nil {
		_ = dir.Sync() // persists the directory entry; not all platforms support it
		dir.Close()
	}
	return &Writer{out: file, file: file}, nil
}

// Write appends records and syncs them to disk. A failure, such as a full disk, does not affect earlier or later
// records.
func (w *Writer) Write(records ...status.UndoRecord) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	var lines bytes.Buffer
	if w.partial {
		lines.WriteByte('\n')
	}
	encoder := json.NewEncoder(&lines)
	encoder.SetEscapeHTML(false)
	for i := range records {
		if err := encoder.Encode(&records[i]); err != nil {
			return err
		}
	}

	n, err := w.out.Write(lines.Bytes())
	if err == nil {
		err = syncRegularFile(w.out)
	}
	if err != nil && w.truncate() {
		return err
	}
	w.size += int64(n)
	if n > 0 {
		w.partial = lines.Bytes()[n-1] != '\n'
	}
	return err
}

// truncate discards a failed write, and reports whether that was possible.
func (w *Writer) truncate() bool {
	if w.file == nil || w.file.Truncate(w.size) != nil {
		return false
	}
	_, err := w.file.Seek(w.size, io.SeekStart)
	return err == nil
}

func syncRegularFile(out io.Writer) error {
	file, ok := out.(interface {
		Stat() (os.FileInfo, error)
		Sync() error
	})
	if !ok {
		return nil
	}
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return err
	}
	return file.Sync()
}

// Empty reports whether nothing has been written.
func (w *Writer) Empty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.size == 0
}

// Close closes a file that Create returned, and removes it if it is empty.
func (w *Writer) Close() error {
	if w.file == nil {
		return nil
	}
	if err := w.file.Close(); err != nil || !w.Empty() {
		return err
	}
	return os.Remove(w.file.Name())
}

// Read parses an undo file or a log. It ignores unrelated lines and prefixes such as timestamps. malformed has an error
// for each line that appears to hold a record but cannot be decoded. err is set only if reading fails.
func Read(in io.Reader) (records []status.UndoRecord, malformed []error, err error) {
	reader := bufio.NewReader(in)
	for number := 1; ; number++ {
		line, readErr := reader.ReadBytes('\n')
		if record, err := parseLine(line); err != nil {
			malformed = append(malformed, fmt.Errorf("line %d: %w", number, err))
		} else if record != nil {
			records = append(records, *record)
		}
		if errors.Is(readErr, io.EOF) {
			return records, malformed, nil
		}
		if readErr != nil {
			return nil, nil, readErr
		}
	}
}

// parseLine returns the record that a line consists of or has in its undo field, or nil if it has none.
func parseLine(line []byte) (*status.UndoRecord, error) {
	start := bytes.IndexByte(line, '{')
	mayContainRecord := bytes.Contains(line, []byte(`"`+status.UndoRecordType.Kind+`"`)) || bytes.Contains(line, []byte(`"undo":`))
	if start < 0 || !mayContainRecord {
		return nil, nil
	}
	data := line[start:]
	var logEntry struct {
		Undo json.RawMessage `json:"undo"`
	}
	if json.Unmarshal(data, &logEntry) == nil && logEntry.Undo != nil {
		data = logEntry.Undo
	}
	record := &status.UndoRecord{}
	if err := json.Unmarshal(data, record); err != nil {
		return nil, fmt.Errorf("malformed undo record: %w", err)
	}
	if want := status.UndoRecordType; record.TypeMeta != want {
		return nil, fmt.Errorf("unsupported undo record: got kind %.50q of %.50q, want %s of %s", record.Kind, record.APIVersion, want.Kind, want.APIVersion)
	}
	return record, nil
}
