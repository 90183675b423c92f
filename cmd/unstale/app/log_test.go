package app

import (
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"

	"go.uber.org/zap"

	"github.com/unstale/unstale/test/framework"
)

func TestConsoleLogFormat(t *testing.T) {
	var out strings.Builder
	log := newLogger(&out, logFormatConsole, zap.InfoLevel).Named("sweep").With(zap.String("target", "nri"))
	log.Debug("below the log level")
	log.Info("removing", zap.Duration("gracePeriod", time.Minute))
	timestamp := regexp.MustCompile(`^\d{4}-\S+ `)
	framework.Equal(t, timestamp.ReplaceAllString(out.String(), ""),
		`info sweep removing {"target": "nri", "gracePeriod": "1m0s"}`+"\n")
}

// TestLogEscapesUntrustedText verifies that a hostile name can neither start a new log line nor control the terminal,
// and that it can still be decoded for undo.
func TestLogEscapesUntrustedText(t *testing.T) {
	// A line break, two forms of the sequence that clears the screen, DEL, a right-to-left override, and an invisible
	// character above U+FFFF, which JSON escapes as a surrogate pair. Another code page would garble the last one.
	const hostile = "a\r\ninfo forged\x1b[2J\u009b2J\x7f\u202e\U000e0001é"
	for _, format := range []string{logFormatJSON, logFormatConsole} {
		t.Run(format, func(t *testing.T) {
			var out strings.Builder
			log := newLogger(&out, format, zap.InfoLevel)
			log.Info(hostile, zap.String("key", hostile), zap.Error(errors.New(hostile)), zap.Reflect("undo", []string{hostile}))

			line, terminated := strings.CutSuffix(out.String(), "\n")
			if !terminated || strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) || r > unicode.MaxASCII }) {
				t.Fatalf("got %q, want one line of printable characters", out.String())
			}

			// In both formats, the line ends with a JSON object.
			var fields struct {
				Key, Error string
				Undo       [1]string
			}
			_, object, _ := strings.Cut(line, "{")
			if err := json.Unmarshal([]byte("{"+object), &fields); err != nil {
				t.Fatalf("decode the fields of %s: %v", line, err)
			}
			framework.Equal(t, []string{fields.Key, fields.Error, fields.Undo[0]}, []string{hostile, hostile, hostile})
		})
	}
}
