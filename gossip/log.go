package gossip

import (
	"log"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// logAdapter forwards memberlist's log to zap, one line per Write. memberlist logs under its lock, so lines are
// processed asynchronously.
type logAdapter struct {
	log      *zap.Logger
	problems *problemRecorder
	enqueue  func(func())
}

// newLogger returns the logger for memberlist.Config. The result forwards memberlist's lines to the given zap logger.
// If a line indicates a Problem, the problemRecorder records it. Each line becomes a task, and the enqueue callback
// schedules that task. The callback must not block.
func newLogger(logger *zap.Logger, problems *problemRecorder, enqueue func(func())) *log.Logger {
	return log.New(&logAdapter{log: logger, problems: problems, enqueue: enqueue}, "", 0)
}

// maxLogLineSize truncates log lines, in bytes. They can contain data from peers.
const maxLogLineSize = 1000

// logInterval is the minimum interval between similar log lines. A failed node or a port scan causes many.
const logInterval = 10 * time.Second

// Write queues one log line, truncated to maxLogLineSize. It never blocks or fails.
func (a *logAdapter) Write(line []byte) (int, error) {
	text := string(line[:min(len(line), maxLogLineSize)])
	a.enqueue(func() { a.handleLine(text) })
	return len(line), nil
}

// handleLine forwards a memberlist log line to zap. If the line indicates a Problem, handleLine also records that
// Problem. Lines above the debug level are rate-limited: similar lines appear at most once per logInterval.
func (a *logAdapter) handleLine(line string) {
	level, text := parseLine(line)
	problem, peer, isProblem := classifyLogLine(text)
	if isProblem {
		a.problems.record(problem, peer)
	}

	// Each problem gets its own warning with advice, so demote the original line. NotifyConflict logs the warning for a
	// "Conflicting address".
	if isProblem || strings.HasPrefix(text, "Conflicting address") {
		level = zapcore.DebugLevel
	}

	if level > zapcore.DebugLevel && !a.problems.allowLog("line "+rateLimitKey(text), logInterval) {
		return
	}
	if entry := a.log.Check(level, text); entry != nil {
		entry.Write()
	}
}

// parseLine splits a memberlist log line, such as "[WARN] memberlist: text", into its level and text. Errors become
// warnings, because they are network failures that memberlist handles. A line without a known level is logged as info.
func parseLine(line string) (zapcore.Level, string) {
	level := zapcore.InfoLevel
	text := strings.TrimSpace(line)

	tag, rest, found := strings.Cut(text, "]")
	if found && strings.HasPrefix(tag, "[") {
		text = strings.TrimSpace(rest)
		switch tag[1:] {
		case "DEBUG":
			level = zapcore.DebugLevel
		case "WARN", "ERR", "ERROR":
			level = zapcore.WarnLevel
		}
	} else if strings.HasPrefix(text, "Err: ") { // memberlist logs a few errors without brackets
		level = zapcore.WarnLevel
	}

	text = strings.TrimPrefix(text, "memberlist:")
	return level, strings.TrimSpace(text)
}

// rateLimitKey returns the first three words of text, which identify similar lines.
func rateLimitKey(text string) string {
	words := strings.Fields(text)
	return strings.Join(words[:min(len(words), 3)], " ")
}
