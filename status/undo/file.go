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
	"slices"
	"sync"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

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
	if err != nil && w.file != nil && w.file.Truncate(w.size) == nil {
		if _, seekErr := w.file.Seek(w.size, io.SeekStart); seekErr == nil {
			return err
		}
	}

	// The n bytes stay in the output, even if the write failed.
	w.size += int64(n)
	if n > 0 {
		w.partial = lines.Bytes()[n-1] != '\n'
	}
	return err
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

// Read returns the undo records in an undo file or a log. It ignores unrelated lines, and line prefixes such as
// timestamps. If a line appears to hold a record but cannot be decoded, Read adds an error to the malformed list and
// continues. The err result is non-nil only if reading fails.
//
// The input is UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell saves it.
func Read(in io.Reader) (records []status.UndoRecord, malformed []error, err error) {
	reader := bufio.NewReader(transform.NewReader(in, unicode.BOMOverride(transform.Nop)))
	for lineNumber := 1; ; lineNumber++ {
		// Parse the line before checking readErr, because a last line without a line break comes with io.EOF.
		line, readErr := reader.ReadBytes('\n')
		record, parseErr := parseLine(line)
		if parseErr != nil {
			malformed = append(malformed, fmt.Errorf("line %d: %w", lineNumber, parseErr))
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

// parseLine returns the undo record in a line, ignoring any text before the first brace. A line of an undo file is the
// record itself, and a log entry has it in its "undo" field. parseLine returns nil for an unrelated line, and an error
// for a line that appears to hold a record but cannot be decoded.
func parseLine(line []byte) (*status.UndoRecord, error) {
	start := bytes.IndexByte(line, '{')
	hasRecordKind := bytes.Contains(line, []byte(`"`+status.UndoRecordType.Kind+`"`))
	hasUndoField := bytes.Contains(line, []byte(`"undo":`))
	if start < 0 || (!hasRecordKind && !hasUndoField) {
		return nil, nil
	}

	data := line[start:]
	var logEntry struct {
		Undo json.RawMessage `json:"undo"`
	}
	if err := json.Unmarshal(data, &logEntry); err == nil && logEntry.Undo != nil {
		data = logEntry.Undo
	}

	record := &status.UndoRecord{}
	if err := json.Unmarshal(data, record); err != nil {
		return nil, fmt.Errorf("malformed undo record: %w", err)
	}
	if want := status.UndoRecordType; record.TypeMeta != want {
		return nil, fmt.Errorf("unsupported undo record: got kind %.50q of %.50q, want %s of %s",
			record.Kind, record.APIVersion, want.Kind, want.APIVersion)
	}
	return record, nil
}

// Select returns the records in a namespace that belong to one of the nodes, and the nodes that have none. An empty namespace or
// list of nodes selects everything. matcher returns a function that recognizes the names of a node. Select reuses the given slice.
func Select(records []status.UndoRecord, namespace string, nodes []string, matcher func(node string) func(name string) bool) (
	selected []status.UndoRecord, missing []string,
) {
	records = slices.DeleteFunc(records, func(r status.UndoRecord) bool { return namespace != "" && r.Object.Namespace != namespace })
	named := map[string]bool{} // by the names in the records
	for _, node := range nodes {
		matches, found := matcher(node), false
		for _, record := range records {
			if matches(record.Node) {
				named[record.Node], found = true, true
			}
		}
		if !found {
			missing = append(missing, node)
		}
	}
	return slices.DeleteFunc(records, func(r status.UndoRecord) bool { return len(nodes) > 0 && !named[r.Node] }), missing
}
