package printer

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/unstale/unstale/status/document"
)

// logInterval limits how often progress is logged to a destination that is not a terminal.
const logInterval = 10 * time.Second

// IsTerminal reports whether a reader or writer is a terminal.
func IsTerminal(stream any) bool {
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// terminalWidth returns the number of columns, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) int {
	if file, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(file.Fd())); err == nil {
			return width
		}
	}
	return 0
}

// useColor reports whether w is a terminal and NO_COLOR is not set. See https://no-color.org.
func useColor(w io.Writer) bool { return IsTerminal(w) && os.Getenv("NO_COLOR") == "" }

// verdictColors holds the ANSI codes for red, yellow and green.
var verdictColors = map[string]int{"Remove": 31, "Removed": 31, "Wait": 33, "Skipped": 33, "Keep": 32}

func (b *Buffer) colorize(verdict string) string {
	if color := verdictColors[verdict]; b.Color && color != 0 {
		return fmt.Sprintf("\x1b[%dm%s\x1b[0m", color, verdict)
	}
	return verdict
}

// Progress reports on a running operation. It is safe for concurrent use.
type Progress struct {
	mu       sync.Mutex
	out      io.Writer
	visible  bool // the cursor is at the end of a status line
	lastLine time.Time
}

// NewProgress returns a Progress that writes to out.
func NewProgress(out io.Writer) *Progress { return &Progress{out: out, lastLine: time.Now()} }

// Status replaces the status line. It does nothing unless the output is a terminal.
func (p *Progress) Status(format string, args ...any) {
	if !IsTerminal(p.out) {
		return
	}
	text := document.Printable(fmt.Sprintf(format, args...))
	if width := terminalWidth(p.out); width > 1 {
		text = shorten(text, width-1) // a wrapped line cannot be erased
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprint(p.out, "\r\x1b[K", text)
	p.visible = true
}

// Update is like Status, but also prints a line at most every 10 seconds if the output is not a terminal.
func (p *Progress) Update(format string, args ...any) {
	p.mu.Lock()
	due := !IsTerminal(p.out) && time.Since(p.lastLine) >= logInterval
	p.mu.Unlock()
	p.Status(format, args...)
	if due {
		p.Println(format, args...)
	}
}

// Println erases the status line and prints a permanent line.
func (p *Progress) Println(format string, args ...any) {
	p.Clear()
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintln(p.out, document.Printable(fmt.Sprintf(format, args...)))
	p.lastLine = time.Now()
}

// Clear erases the status line.
func (p *Progress) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.visible {
		fmt.Fprint(p.out, "\r\x1b[K")
		p.visible = false
	}
}

// shorten elides the middle of a text that has more than limit characters.
func shorten(text string, limit int) string {
	runes := []rune(text)
	if len(runes) <= limit {
		return text
	}
	head := limit / 2
	return string(runes[:head]) + "…" + string(runes[len(runes)-(limit-head-1):])
}
