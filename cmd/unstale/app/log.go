package app

import (
	"io"
	"strings"
	"sync"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// Values of --log-format.
const (
	logFormatJSON    = "json"
	logFormatConsole = "console"
)

// newLogger returns a logger that writes one line per entry to w. Both formats encode the fields as JSON, so the undo
// command can read either.
func newLogger(w io.Writer, format string, level zapcore.Level) *zap.Logger {
	cfg := zap.NewProductionEncoderConfig()
	cfg.TimeKey = "time"
	cfg.EncodeTime = zapcore.RFC3339TimeEncoder
	encoder := zapcore.NewJSONEncoder(cfg)
	if format == logFormatConsole {
		cfg.ConsoleSeparator = " "
		cfg.EncodeDuration = zapcore.StringDurationEncoder
		encoder = zapcore.NewConsoleEncoder(cfg)
	}

	sink := zapcore.Lock(zapcore.AddSync(escapingWriter{out: w}))
	return zap.New(zapcore.NewCore(encoder, sink, level))
}

// escapingWriter replaces unprintable characters with JSON escapes, so that untrusted names cannot forge log lines or
// control a terminal. zap itself does not escape C1 controls, bidirectional overrides or the message of a console
// entry.
type escapingWriter struct {
	out io.Writer
}

// Write writes p, which must be one complete log entry, as a single line.
func (w escapingWriter) Write(p []byte) (int, error) {
	line := document.Printable(strings.TrimSuffix(string(p), "\n"))
	if _, err := io.WriteString(w.out, line+"\n"); err != nil {
		return 0, err
	}
	return len(p), nil
}

// checkedWriter records write errors, which zap does not return to the caller. It is safe for concurrent use.
type checkedWriter struct {
	out io.Writer

	mu          sync.Mutex // guards the following fields
	failures    int
	lastFailure error // of the last failed write
	lastErr     error // of the last write
	partial     bool  // the output ends with an incomplete line
}

// Write writes p, which must consist of complete lines, and records the result. If an earlier failure left a line
// incomplete, it first ends that line, so that p is not appended to the fragment.
func (c *checkedWriter) Write(p []byte) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.partial {
		_, err = c.out.Write([]byte{'\n'})
	}
	if err == nil {
		n, err = c.out.Write(p)
		c.partial = err != nil && n > 0
	}

	c.lastErr = err
	if err != nil {
		c.failures++
		c.lastFailure = err
	}
	return n, err
}

func (c *checkedWriter) lastWriteErr() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastErr
}

func (c *checkedWriter) failureCount() (failures int, lastFailure error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failures, c.lastFailure
}

// newVerifier returns a status.LogVerifier for a logger that writes to c. Before each removal, the agent uses the
// verifier to confirm that the undo record reached the log. The verifier cannot tell which removal a failed write
// belongs to, so one failed write fails all removals in progress.
func (c *checkedWriter) newVerifier(log *zap.Logger) status.LogVerifier {
	return func() (func() error, error) {
		if err := c.lastWriteErr(); err != nil {
			log.Warn("log entries were lost", zap.Error(err)) // also probes whether the output works again
			if err := c.lastWriteErr(); err != nil {
				return nil, err
			}
		}

		failuresBefore, _ := c.failureCount()
		return func() error {
			if failures, lastFailure := c.failureCount(); failures != failuresBefore {
				return lastFailure
			}
			return nil
		}, nil
	}
}
