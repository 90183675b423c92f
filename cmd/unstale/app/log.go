package app

import (
	"io"
	"strings"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/status/document"
)

// Values of --log-format.
const (
	logFormatJSON    = "json"
	logFormatConsole = "console"
)

// newLogger returns a logger that writes one line per entry to w. Both formats encode the fields as JSON.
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

// escapingWriter replaces all but printable ASCII with JSON escapes, so that untrusted names cannot forge log lines or
// control a terminal, and undo records survive any code page. zap itself does not escape C1 controls, bidirectional overrides or the
// message of a console entry.
type escapingWriter struct {
	out io.Writer
}

// Write writes p, which must be one complete log entry, as a single line.
func (w escapingWriter) Write(p []byte) (int, error) {
	line := document.PrintableASCII(strings.TrimSuffix(string(p), "\n"))
	if _, err := io.WriteString(w.out, line+"\n"); err != nil {
		return 0, err
	}
	return len(p), nil
}
