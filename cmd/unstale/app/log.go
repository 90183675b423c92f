package app

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

const (
	logFormatJSON    = "json"
	logFormatConsole = "console"
)

func newLogger(w io.Writer, format string, level zapcore.Level) *zap.Logger {
	out := zapcore.Lock(zapcore.AddSync(w))
	if format == logFormatConsole {
		return zap.New(&consoleCore{LevelEnabler: level, out: out})
	}
	cfg := zap.NewProductionEncoderConfig()
	cfg.TimeKey, cfg.EncodeTime = "time", zapcore.RFC3339TimeEncoder
	return zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(cfg), out, level))
}

// consoleCore is a zapcore.Core that writes lines such as "12:00:00Z info removing key=worker-7".
type consoleCore struct {
	zapcore.LevelEnabler
	out    zapcore.WriteSyncer
	fields []zapcore.Field
}

func (c *consoleCore) With(fields []zapcore.Field) zapcore.Core {
	return &consoleCore{c.LevelEnabler, c.out, slices.Concat(c.fields, fields)}
}

func (c *consoleCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}
	return checked
}

func (c *consoleCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	var line strings.Builder
	fmt.Fprintf(&line, "%s %s %s", entry.Time.UTC().Format("15:04:05Z"), entry.Level, entry.Message)
	for _, field := range slices.Concat(c.fields, fields) {
		if value := formatField(field); value != "" {
			fmt.Fprintf(&line, " %s=%s", field.Key, value)
		}
	}
	_, err := fmt.Fprintln(c.out, line.String())
	return err
}

func (c *consoleCore) Sync() error { return nil }

// formatField returns the value of a field without line breaks or control characters.
func formatField(field zapcore.Field) string {
	if field.Type == zapcore.ReflectType { // undo can read such a record
		text, _ := json.Marshal(field.Interface)
		return document.Printable(string(text))
	}
	values := zapcore.NewMapObjectEncoder()
	field.AddTo(values)
	text := fmt.Sprint(values.Fields[field.Key])
	if text != document.Printable(text) {
		return strconv.Quote(text)
	}
	return text
}

// checkedWriter records write errors, which zap discards. It is safe for concurrent use.
type checkedWriter struct {
	out io.Writer

	mu          sync.Mutex // guards the following fields
	failures    int
	lastFailure error
	lastErr     error // result of the last write
	partial     bool  // the output ends with an incomplete line
}

// Write writes complete lines. It first terminates any line that an earlier failure left incomplete.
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
	if c.lastErr = err; err != nil {
		c.failures, c.lastFailure = c.failures+1, err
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

// recorder returns a status.LogVerifier for a logger that writes to c. A failed write cannot be attributed to one removal,
// so it fails all that are in progress.
func (c *checkedWriter) recorder(log *zap.Logger) status.LogVerifier {
	return func() (func() error, error) {
		if err := c.lastWriteErr(); err != nil {
			// This entry also probes whether the log is writable again.
			log.Warn("log entries were lost", zap.Error(err))
			if err := c.lastWriteErr(); err != nil {
				return nil, err
			}
		}
		before, _ := c.failureCount()
		return func() error {
			if failures, err := c.failureCount(); failures != before {
				return err
			}
			return nil
		}, nil
	}
}
