package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/status"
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
	// character above U+FFFF, which JSON escapes as a surrogate pair.
	const hostile = "a\r\ninfo forged\x1b[2J\u009b2J\x7f\u202e\U000e0001"
	for _, format := range []string{logFormatJSON, logFormatConsole} {
		t.Run(format, func(t *testing.T) {
			var out strings.Builder
			log := newLogger(&out, format, zap.InfoLevel)
			log.Info(hostile, zap.String("key", hostile), zap.Error(errors.New(hostile)), zap.Reflect("undo", []string{hostile}))

			line, terminated := strings.CutSuffix(out.String(), "\n")
			if !terminated || strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }) {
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

var errDiskFull = errors.New("no space left on device")

// fakeDisk is a writer that accepts only the first bytes of each write while it is full.
type fakeDisk struct {
	text          strings.Builder
	full          bool
	bytesPerWrite int // limit while the disk is full
}

// Write stores p. While the disk is full, it stores at most bytesPerWrite bytes, and fails if p is longer.
func (d *fakeDisk) Write(p []byte) (int, error) {
	if !d.full || len(p) <= d.bytesPerWrite {
		return d.text.Write(p)
	}
	n, _ := d.text.Write(p[:d.bytesPerWrite])
	return n, errDiskFull
}

// newVerifiedLogger returns a logger that writes to out, and its verifier. It discards zap's own reports of failed
// writes.
func newVerifiedLogger(out *checkedWriter, format string) (*zap.Logger, status.LogVerifier) {
	log := newLogger(out, format, zap.InfoLevel).WithOptions(zap.ErrorOutput(zapcore.AddSync(io.Discard)))
	return log, out.newVerifier(log)
}

// TestLogVerifier verifies that a removal fails verification if any log write failed after it started. Earlier
// failures and later successes are irrelevant.
func TestLogVerifier(t *testing.T) {
	for _, format := range []string{logFormatJSON, logFormatConsole} {
		t.Run(format, func(t *testing.T) {
			var disk fakeDisk
			out := &checkedWriter{out: &disk}
			log, verifier := newVerifiedLogger(out, format)
			startRemoval := func() (verify func() error) {
				t.Helper()
				verify, err := verifier()
				if err != nil {
					t.Fatal(err)
				}
				return verify
			}
			expectError := func(step string, got, want error) {
				t.Helper()
				if !errors.Is(got, want) {
					t.Errorf("%s: got error %v, want %v", step, got, want)
				}
			}

			verify := startRemoval()
			log.Info("removing")
			expectError("removal without failures", verify(), nil)

			// A failed write fails every removal in progress, even if the disk recovers before they are verified.
			verifyFirst, verifySecond := startRemoval(), startRemoval()
			disk.full = true
			disk.bytesPerWrite = 5
			log.Info("removing")
			expectError("last write on a full disk", out.lastWriteErr(), errDiskFull)
			disk.full = false
			log.Info("unrelated")
			expectError("last write after recovery", out.lastWriteErr(), nil)
			expectError("first concurrent removal", verifyFirst(), errDiskFull)
			expectError("second concurrent removal", verifySecond(), errDiskFull)
			verify = startRemoval()
			expectError("removal that starts after recovery", verify(), nil)

			// After a failed write, the verifier probes the log, and no removal starts until a probe succeeds.
			disk.full = true
			disk.bytesPerWrite = 0
			log.Info("removing")
			_, err := verifier()
			expectError("removal that starts on a full disk", err, errDiskFull)
			disk.full = false
			verify = startRemoval()
			expectError("probe after recovery", out.lastWriteErr(), nil)
			log.Info("removing")
			expectError("removal after the probe", verify(), nil)

			// The four successful writes each have their own line, next to the one partial write.
			if text := disk.text.String(); strings.Count(text, "\n") != 5 {
				t.Errorf("got the following log, want 5 lines:\n%s", text)
			}
		})
	}
}

// TestCheckedWriterTerminatesPartialLine verifies that the first successful write after a partial one starts on a new
// line.
func TestCheckedWriterTerminatesPartialLine(t *testing.T) {
	disk := fakeDisk{full: true, bytesPerWrite: 3}
	out := &checkedWriter{out: &disk}
	out.Write([]byte("first\n"))

	// Only "fir" was written. The next write fails entirely.
	disk.bytesPerWrite = 0
	if _, err := out.Write([]byte("second\n")); !errors.Is(err, errDiskFull) {
		t.Errorf("got error %v, want %v", err, errDiskFull)
	}

	disk.full = false
	out.Write([]byte("third\n"))
	framework.Equal(t, disk.text.String(), "fir\nthird\n")
}

// TestLogVerifierWithConcurrentRemovals verifies that the successful write of one removal does not mask the failed
// write of a concurrent one.
func TestLogVerifierWithConcurrentRemovals(t *testing.T) {
	var disk flakyWriter
	log, verifier := newVerifiedLogger(&checkedWriter{out: &disk}, logFormatJSON)
	var wg sync.WaitGroup
	for worker := range 4 {
		wg.Go(func() {
			for i := range 200 {
				key := fmt.Sprintf("%d-%d", worker, i)
				verify, err := verifier()
				if err != nil {
					continue // the log is failing, so this removal does not start
				}
				log.Info("removing", zap.String("key", key))
				if verify() == nil && !strings.Contains(disk.String(), `"`+key+`"`) {
					t.Errorf("the removal of %s was verified, but is not in the log", key)
				}
			}
		})
	}
	wg.Wait()
}

// flakyWriter fails every third write. Write is not safe for concurrent use, but String is.
type flakyWriter struct {
	syncBuffer
	writes int
}

// Write fails on every third call, without storing anything.
func (w *flakyWriter) Write(p []byte) (int, error) {
	w.writes++
	if w.writes%3 == 0 {
		return 0, errDiskFull
	}
	return w.syncBuffer.Write(p)
}
