package app

import (
	"errors"
	"fmt"
	"os"

	"gopkg.in/natefinch/lumberjack.v2"
)

// logFile is a rotating log for an agent that has no standard error, such as a Windows service. It is not safe for
// concurrent use.
type logFile struct {
	*lumberjack.Logger
}

// openLogFile creates the file if it does not exist, so that an invalid path is reported at startup.
func openLogFile(path string) (logFile, error) {
	if _, err := appendToFile(path, nil); err != nil {
		return logFile{}, fmt.Errorf("open the log file: %w", err)
	}
	return logFile{&lumberjack.Logger{Filename: path, MaxSize: 50 /* MiB */, MaxBackups: 1}}, nil
}

// Write appends p, and rotates the file first if necessary. Rotation fails on Windows while another process has the
// file open. In that case the file keeps growing, because a failed write would block removals.
func (l logFile) Write(p []byte) (int, error) {
	n, err := l.Logger.Write(p)
	if err == nil || n > 0 {
		return n, err
	}

	// lumberjack wrote nothing, as happens after a failed rotation, so append to the file directly. Close lumberjack
	// first to make it reopen the file. Otherwise, its next write could start at the old offset and overwrite p.
	_ = l.Close()
	return appendToFile(l.Filename, p)
}

func appendToFile(path string, p []byte) (int, error) {
	file, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640) // lumberjack preserves the mode
	if err != nil {
		return 0, err
	}
	n, err := file.Write(p)
	return n, errors.Join(err, file.Close())
}
