package gossip

import (
	"log"
	"strings"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// logAdapter forwards memberlist's log to zap, one line per Write. memberlist logs under its lock, so lines are
// processed asynchronously.
type logAdapter struct {
	log      *zap.Logger
	problems *problemRecorder
	report   func(Problem, string)
	enqueue  func(func())
}

// newLogger returns the logger for memberlist.Config. report and enqueue must not block.
func newLogger(logger *zap.Logger, problems *problemRecorder, report func(Problem, string), enqueue func(func())) *log.Logger {
	return log.New(&logAdapter{log: logger, problems: problems, report: report, enqueue: enqueue}, "", 0)
}

func (a *logAdapter) Write(data []byte) (int, error) {
	line := string(data[:min(len(data), 1000)]) // it can contain data from peers
	a.enqueue(func() {
		level, text := parseLine(line)
		problem, peer, isProblem := classifyLogLine(text)
		if isProblem {
			a.report(problem, peer)
		}

		// Each problem gets its own warning with advice, so demote the original line. NotifyConflict warns of conflicts.
		if isProblem || strings.HasPrefix(text, "Conflicting address") {
			level = zapcore.DebugLevel
		}

		// The first word stands for the kind of line. The second can already be a peer, as in "Suspect NAME has failed".
		firstWord, _, _ := strings.Cut(text, " ")
		if level == zapcore.DebugLevel || a.problems.allowLog("line "+firstWord) {
			a.log.Log(level, text)
		}
	})
	return len(data), nil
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
