package undo

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// The limits of an undo file, which Read must hold in memory. A Writer keeps to them, so that whatever it writes can be read.
const (
	// maxFileRecordBytes is far above etcd's limit for an object, because escapes and the path of each entry inflate a record.
	maxFileRecordBytes = 32 << 20
	maxFileBytes       = 1 << 30
	maxFileRecords     = 1_000_000
)

// fileSize counts the records of a file.
type fileSize struct{ records, bytes int }

// add counts a record, and returns an error if the file then exceeds a limit.
func (s *fileSize) add(recordBytes int) error {
	s.records, s.bytes = s.records+1, s.bytes+recordBytes
	switch {
	case recordBytes > maxFileRecordBytes:
		return fmt.Errorf("a record is larger than %d MiB", maxFileRecordBytes>>20)
	case s.bytes > maxFileBytes:
		return fmt.Errorf("the records are larger than %d GiB", maxFileBytes>>30)
	case s.records > maxFileRecords:
		return fmt.Errorf("there are more than %d records", maxFileRecords)
	}
	return nil
}

// Writer appends records to an undo file, one JSON object per line. It is safe for concurrent use.
type Writer struct {
	mu      sync.Mutex
	out     io.Writer
	file    *os.File // set if the Writer created the file, and so may truncate it
	size    int64    // bytes of complete records
	counted fileSize
	partial bool // the output ends with an incomplete line
}

// NewWriter returns a Writer for an existing stream, such as standard output.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Create returns a Writer for a new file that only its owner can read. It fails if the file exists.
func Create(name string) (*Writer, error) {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	// Sync the directory, so that the file survives a crash. Some platforms cannot do that.
	if dir, err := os.Open(filepath.Dir(name)); err == nil {
		_ = dir.Sync()
		_ = dir.Close()
	}
	return &Writer{out: file, file: file}, nil
}

// Write appends the records and syncs them to disk. A failure, such as a full disk, does not affect earlier or later
// records. Write discards the bytes of a failed write if possible. Otherwise, the next call starts a new line.
func (w *Writer) Write(records ...status.UndoRecord) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	var lines bytes.Buffer
	if w.partial {
		lines.WriteByte('\n')
	}
	counted := w.counted
	for _, record := range records {
		var encoded bytes.Buffer
		if err := encodeRecord(&encoded, record); err != nil {
			return err
		}
		line := document.PrintableASCII(strings.TrimSuffix(encoded.String(), "\n")) + "\n"
		lines.WriteString(line)
		if err := counted.add(len(line)); err != nil {
			return fmt.Errorf("the undo file is full: %w; remove the rest with another sweep", err)
		}
	}

	n, err := w.out.Write(lines.Bytes())
	if err == nil {
		err = syncRegularFile(w.out)
	}
	if err != nil && w.file != nil && w.file.Truncate(w.size) == nil {
		if _, seekErr := w.file.Seek(w.size, io.SeekStart); seekErr == nil {
			return err
		}
	}

	// The n bytes stay in the output, even if the write failed.
	w.size, w.counted = w.size+int64(n), counted
	if n > 0 {
		w.partial = lines.Bytes()[n-1] != '\n'
	}
	return err
}

// encodeRecord appends a line. It adds no optional escapes, so that the entries keep their bytes.
func encodeRecord(out *bytes.Buffer, record status.UndoRecord) error {
	line, err := jsonv2.Marshal(&record, json.DefaultOptionsV1(), jsontext.EscapeForHTML(false), jsontext.EscapeForJS(false))
	if err != nil {
		return err
	}
	out.Write(line)
	return out.WriteByte('\n')
}

func syncRegularFile(out io.Writer) error {
	file, ok := out.(interface {
		Stat() (os.FileInfo, error)
		Sync() error
	})
	if !ok {
		return nil
	}

	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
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

// Close closes the file of a Writer that Create returned, and removes the file if nothing was written. It does not close
// a stream that was passed to NewWriter.
func (w *Writer) Close() error {
	if w.file == nil {
		return nil
	}
	if err := w.file.Close(); err != nil {
		return err
	}
	if w.Empty() {
		return os.Remove(w.file.Name())
	}
	return nil
}
