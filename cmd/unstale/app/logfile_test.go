package app

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// writeLogFile opens a log file that is rotated at 1 MiB, writes each line and closes the file.
func writeLogFile(t *testing.T, path string, lines ...string) {
	t.Helper()
	file, err := openLogFile(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	file.MaxSize = 1
	for _, line := range lines {
		if n, err := file.Write([]byte(line)); err != nil || n != len(line) {
			t.Errorf("Write() = %d, %v; want %d", n, err, len(line))
		}
	}
}

// largeLine fills more than half of a 1 MiB log file.
var largeLine = strings.Repeat("x", 600<<10) + "\n"

func TestLogFileAppendsAfterRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "unstale.log")
	writeLogFile(t, path, "one\n")
	writeLogFile(t, path, "two\n")
	framework.Equal(t, framework.ReadFile(t, path), "one\ntwo\n")
}

// TestLogFileRotation verifies that a full log file is rotated, and that both the new file and the backup have mode
// 0640.
func TestLogFileRotation(t *testing.T) {
	dir := t.TempDir()
	writeLogFile(t, filepath.Join(dir, "unstale.log"), largeLine, largeLine) // only one fits in a file

	// The umask and the platform determine the mode that a file really gets.
	reference := filepath.Join(t.TempDir(), "reference")
	if err := os.WriteFile(reference, nil, 0o640); err != nil {
		t.Fatal(err)
	}
	want, err := os.Stat(reference)
	if err != nil {
		t.Fatal(err)
	}

	files, err := os.ReadDir(dir)
	if err != nil || len(files) != 2 {
		t.Fatalf("got files %v and error %v, want the log and one backup", files, err)
	}
	for _, file := range files {
		info, err := file.Info()
		if err != nil {
			t.Fatal(err)
		}
		if info.Size() != int64(len(largeLine)) || info.Mode() != want.Mode() {
			t.Errorf("%s has size %d and mode %s, want %d and %s", file.Name(), info.Size(), info.Mode(), len(largeLine),
				want.Mode())
		}
	}
}

// TestLogFileGrowsIfRotationFails verifies that no line is lost if a full log file cannot be renamed. Two large lines
// exceed the size at which the file is rotated.
func TestLogFileGrowsIfRotationFails(t *testing.T) {
	// With its timestamp, the name of the backup exceeds the limit of 255 bytes.
	path := filepath.Join(t.TempDir(), strings.Repeat("n", 250))
	writeLogFile(t, path, largeLine, largeLine, "last\n")
	if got, want := framework.ReadFile(t, path), largeLine+largeLine+"last\n"; got != want {
		t.Errorf("got %d bytes, want all %d", len(got), len(want))
	}
}

func TestLogFileInMissingDirectory(t *testing.T) {
	if _, err := openLogFile(filepath.Join(t.TempDir(), "missing", "unstale.log")); err == nil {
		t.Error("openLogFile() succeeded, want an error")
	}
}
