package printer

import (
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/term"
)

// logInterval limits how often progress is logged to a destination that is not a terminal.
const logInterval = 10 * time.Second

// IsTerminal reports whether a reader or writer is a terminal.
func IsTerminal(stream any) bool {
	f, ok := stream.(file)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalWidth returns the number of columns, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) int {
	f, ok := w.(file)
	if !ok {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0
	}
	return width
}

const (
	ansiRed       = "\x1b[31m"
	ansiGreen     = "\x1b[32m"
	ansiYellow    = "\x1b[33m"
	ansiReset     = "\x1b[0m"
	ansiEraseLine = "\r\x1b[K" // also moves the cursor to the start of the line
)

// verdictColors maps the results of verdictOf to their colors.
var verdictColors = map[string]string{
	"Remove":  ansiRed,
	"Removed": ansiRed,
	"Wait":    ansiYellow,
	"Skipped": ansiYellow,
	"Keep":    ansiGreen,
}

// colored is the only type whose ANSI sequences are not escaped.
type colored string

func (b *Buffer) colorize(verdict string) any {
	color, hasColor := verdictColors[verdict]
	if !b.Color || !hasColor {
		return verdict
	}
	return colored(color + verdict + ansiReset)
}

// Progress reports on a running operation. On a terminal, it shows a temporary status line, which each update
// overwrites. It is safe for concurrent use.
type Progress struct {
	out io.Writer

	mu       sync.Mutex // serializes writes, and guards the following fields
	visible  bool       // the cursor is at the end of a status line
	lastLine time.Time  // when the last permanent line was printed, or the Progress was created
}

// NewProgress returns a Progress that writes to out.
func NewProgress(out io.Writer) *Progress {
	return &Progress{out: unfiltered(out), lastLine: time.Now()}
}

// Status replaces the status line. It does nothing unless the output is a terminal.
func (p *Progress) Status(format string, args ...any) {
	if !IsTerminal(p.out) {
		return
	}
	text := Sprintf(format, args...)
	if width := terminalWidth(p.out); width > 1 {
		text = shorten(text, width-1) // a wrapped line cannot be erased
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprint(p.out, ansiEraseLine, text)
	p.visible = true
}

// Update shows progress. On a terminal, it replaces the status line. On any other output, such as a log, it prints a
// permanent line, but only if logInterval has passed since the previous line.
func (p *Progress) Update(format string, args ...any) {
	if IsTerminal(p.out) {
		p.Status(format, args...)
		return
	}

	p.mu.Lock()
	sinceLastLine := time.Since(p.lastLine)
	p.mu.Unlock()
	if sinceLastLine >= logInterval {
		p.Printf(format, args...)
	}
}

// Printf erases the status line and prints a permanent line. Like log.Printf, it ends the line with a newline.
func (p *Progress) Printf(format string, args ...any) {
	p.Clear()
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintln(p.out, Sprintf(format, args...))
	p.lastLine = time.Now()
}

// Clear erases the status line.
func (p *Progress) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.visible {
		fmt.Fprint(p.out, ansiEraseLine)
		p.visible = false
	}
}

// shorten returns text with at most limit characters, by replacing its middle with an ellipsis if necessary.
func shorten(text string, limit int) string {
	runes := []rune(text)
	if len(runes) <= limit {
		return text
	}
	headLength := limit / 2
	tailLength := limit - headLength - 1 // the ellipsis takes one character
	return string(runes[:headLength]) + "…" + string(runes[len(runes)-tailLength:])
}
