package undo

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"unicode/utf8"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/internal/textfile"
	"github.com/unstale/unstale/status"
)

const (
	// maxInputBytes ends the reading of an endless log. Only its records take memory.
	maxInputBytes int64 = 4 << 30
	// maxLineBytes leaves room for what a log adds to a record.
	maxLineBytes = 2 * maxFileRecordBytes
	// maxForeignLines is the number of consecutive lines without a record or a log entry after which the input is taken for
	// something else. It leaves room for the stack traces of a crash.
	maxForeignLines = 100_000
	// maxProblems is the number of problems that are described. Hostile input can have millions.
	maxProblems = 10
)

var (
	errInputTooLarge = fmt.Errorf("the input is larger than %d GiB; keep only the lines that contain %s", maxInputBytes>>30, status.UndoRecordType.Kind)
	errEncoding      = errors.New("the encoding is neither UTF-8 nor UTF-16 with a byte order mark")
	errIncomplete    = errors.New("malformed undo record: the line is incomplete")
	errForeignLine   = errors.New("neither an undo record nor an entry of an agent's log")
)

// Problems collects the parts of the input that could not be read.
type Problems struct {
	// Count includes the problems that Messages omits.
	Count    int
	messages []string
}

// Add adds a problem.
func (p *Problems) Add(err error) {
	if p.Count++; p.Count <= maxProblems {
		p.messages = append(p.messages, fmt.Sprintf("%.500s", err))
	}
}

// Messages describes the first ten problems, and counts the others.
func (p *Problems) Messages() []string {
	if p.Count <= maxProblems {
		return p.messages
	}
	return append(slices.Clip(p.messages), fmt.Sprintf("there are %d more such problems", p.Count-maxProblems))
}

// FileRecords is the result of Read.
type FileRecords struct {
	// Records has each record once.
	Records []status.UndoRecord
	// Problems has the lines that may have been records.
	Problems Problems
	// ForeignLines is the number of lines in a log that are no log entries, such as a stack trace or an error of kubectl, and
	// FirstForeignLine is the line number of the first. In an undo file, such lines are Problems.
	ForeignLines, FirstForeignLine int
	// IsEmpty is true if all lines are blank.
	IsEmpty bool
}

// Read returns the records in an undo file, in the logs of agents, or in any concatenation of those. A line can have a prefix, such
// as kubectl's --timestamps and --prefix add. Read continues after a damaged line, and returns an error only if reading fails or
// the input exceeds a limit.
func Read(in io.Reader) (*FileRecords, error) {
	if file, ok := in.(fs.File); ok {
		if info, err := file.Stat(); err == nil && info.Size() > maxInputBytes {
			return nil, errInputTooLarge
		}
	}
	limited := &io.LimitedReader{R: in, N: maxInputBytes + 1}
	reader := bufio.NewReader(textfile.NewReader(limited))

	var (
		result     = &FileRecords{IsEmpty: true}
		inUndoFile Problems // the problems, if there is no log entry
		isLog      bool
		size       fileSize
		seen       = sets.New[[sha256.Size]byte]()
		lastKnown  int // the last line that was a record or a log entry
	)
	for number := 1; ; number++ {
		line, err := readLine(reader)
		if limited.N == 0 {
			return nil, errInputTooLarge
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		if number-lastKnown > maxForeignLines {
			return nil, fmt.Errorf("each of the %d lines from line %d on is %w", maxForeignLines, lastKnown+1, errForeignLine)
		}
		line = bytes.Trim(line, " \t\r\n\ufeff") // each of several concatenated files can have a byte order mark
		if len(line) == 0 {
			continue
		}
		result.IsEmpty = false

		text, isLogEntry, err := findRecord(line)
		isLog = isLog || isLogEntry
		if text != nil {
			if err := size.add(len(text)); err != nil {
				return nil, fmt.Errorf("line %d: %w; split the input", number, err)
			}
			if hash := sha256.Sum256(text); !seen.Has(hash) {
				var record *status.UndoRecord
				if record, err = parseRecord(text); err == nil {
					result.Records = append(result.Records, *record)
					seen.Insert(hash)
				}
			}
		}
		if err == nil {
			lastKnown = number
			continue
		}

		err = fmt.Errorf("line %d: %w", number, err)
		inUndoFile.Add(err)
		if !errors.Is(err, errForeignLine) {
			result.Problems.Add(err)
		} else if result.ForeignLines++; result.ForeignLines == 1 {
			result.FirstForeignLine = number
		}
	}

	if !isLog {
		result.Problems, result.ForeignLines, result.FirstForeignLine = inUndoFile, 0, 0
	}
	return result, nil
}

// readLine returns io.EOF only after the last line. A bufio.Scanner would search the whole of a long line again after each read.
func readLine(reader *bufio.Reader) (line []byte, err error) {
	for len(line) <= maxLineBytes {
		part, isPrefix, err := reader.ReadLine()
		line = append(line, part...)
		if errors.Is(err, io.EOF) && len(line) > 0 {
			return line, nil
		} else if !isPrefix {
			return line, err
		}
	}
	return nil, fmt.Errorf("it is larger than %d MiB", maxLineBytes>>20)
}

var (
	// consoleHeader matches the time and the level with which an entry begins in the log format console.
	consoleHeader = regexp.MustCompile(`\d\d:\d\d:\d\d(Z|[+-]\d\d:\d\d) (debug|info|warn|error|dpanic|panic|fatal)\b`)
	objectStart   = regexp.MustCompile(`\{\s*("|$)`)
	// jsonFragment matches the rest of a line whose beginning was cut off.
	jsonFragment = regexp.MustCompile(`"\w+":|["}\]]\}$`)
)

// findRecord returns the JSON of the record in a line, or nil for a log entry without one. The error is errForeignLine only if the
// line cannot be the remains of a record.
func findRecord(line []byte) (record []byte, isLogEntry bool, err error) {
	if !utf8.Valid(line) || bytes.IndexByte(line, 0) >= 0 {
		return nil, false, errEncoding
	}
	mentionsRecord := bytes.Contains(line, []byte(status.UndoRecordType.Kind))
	match := objectStart.FindIndex(line)
	if match == nil {
		if mentionsRecord || consoleHeader.Match(line) || jsonFragment.Match(line) { // every entry of an agent has fields
			return nil, false, errIncomplete
		}
		return nil, false, errForeignLine
	}

	prefix, object := line[:match[0]], line[match[0]:]
	var fields struct{ Level, Msg, Undo json.RawMessage }
	if err := json.Unmarshal(object, &fields); err != nil {
		return nil, false, fmt.Errorf("malformed undo record: %w", err)
	}
	if jsonFragment.Match(prefix) {
		return nil, false, errIncomplete
	}
	isLogEntry = fields.Undo != nil || (fields.Level != nil && fields.Msg != nil) || consoleHeader.Match(prefix)
	switch {
	case fields.Undo != nil:
		return fields.Undo, true, nil
	case isLogEntry && !mentionsRecord:
		return nil, true, nil
	}
	return object, isLogEntry, nil
}

func parseRecord(line []byte) (*status.UndoRecord, error) {
	record := &status.UndoRecord{}
	if err := json.Unmarshal(line, record); err != nil {
		return nil, fmt.Errorf("malformed undo record: %w", err)
	}
	if want := status.UndoRecordType; record.TypeMeta != want {
		return nil, fmt.Errorf("unsupported undo record: got kind %.50q of %.50q, want %s of %s",
			record.Kind, record.APIVersion, want.Kind, want.APIVersion)
	}
	return record, nil
}
