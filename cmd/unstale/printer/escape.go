package printer

import (
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/unstale/unstale/status/document"
)

// maxCellWidth fits any namespace and name. Without a limit, one huge cell would be the width of every row.
const maxCellWidth = 512

// Stream is standard output or standard error. Nothing that is written to it can control a terminal. It cannot tell
// which line breaks are forged, so format untrusted values with Sprintf or a Buffer.
type Stream struct{ file }

// file omits the methods of os.File that would bypass Stream.Write. Undo records need Stat and Sync to be durable.
type file interface {
	io.Writer
	Fd() uintptr
	Stat() (os.FileInfo, error)
	Sync() error
}

// NewStream returns a Stream that writes to f.
func NewStream(f *os.File) Stream { return Stream{f} }

// Write escapes all unprintable characters except line breaks and tabs. That preserves the meaning of JSON. p must not
// end within a character.
func (s Stream) Write(p []byte) (int, error) {
	escaped := make([]byte, 0, len(p))
	for rest := string(p); rest != ""; {
		end := strings.IndexAny(rest, "\n\t")
		if end < 0 {
			escaped = append(escaped, document.Printable(rest)...)
			break
		}
		escaped = append(append(escaped, document.Printable(rest[:end])...), rest[end])
		rest = rest[end+1:]
	}

	n, err := s.file.Write(escaped)
	return min(n, len(p)), err
}

// unfiltered returns the destination of w, for escaped text that has ANSI sequences of this package.
func unfiltered(w io.Writer) io.Writer {
	if s, ok := w.(Stream); ok {
		return s.file
	}
	return w
}

// Sprintf is like fmt.Sprintf, but escapes the unprintable characters of all arguments, including line breaks.
func Sprintf(format string, args ...any) string {
	for i, arg := range args {
		switch arg.(type) {
		case int, colored, untrusted: // an int may be the width of another argument
		default:
			args[i] = untrusted{arg}
		}
	}
	return fmt.Sprintf(format, args...)
}

type untrusted struct{ value any }

// Format implements fmt.Formatter.
func (u untrusted) Format(f fmt.State, verb rune) {
	fmt.Fprint(f, document.Printable(fmt.Sprintf(fmt.FormatString(f, verb), u.value)))
}

// Buffer collects text output. Its methods escape all values.
type Buffer struct {
	// Width is the number of columns available, or 0 if it is unlimited.
	Width int
	// Color enables ANSI colors.
	Color bool

	text strings.Builder
}

// Printf appends the result of Sprintf.
func (b *Buffer) Printf(format string, args ...any) { b.text.WriteString(Sprintf(format, args...)) }

// Table appends rows with aligned columns.
func (b *Buffer) Table(rows [][]any) {
	const padding = 2
	table := tabwriter.NewWriter(&b.text, 0, 0, padding, ' ', 0)
	for _, row := range rows {
		last := len(row) - 1
		for _, cell := range row[:last] {
			fmt.Fprint(table, shorten(Sprintf("%v", cell), maxCellWidth), "\t")
		}
		fmt.Fprintln(table, Sprintf("%v", row[last]))
	}
	table.Flush()
}

// Len returns the number of bytes collected.
func (b *Buffer) Len() int { return b.text.Len() }

// String returns the text collected.
func (b *Buffer) String() string { return b.text.String() }
