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

// newLogger returns a logger for memberlist.Config.
func newLogger(l *zap.Logger, p *problemRecorder, enqueue func(func())) *log.Logger {
	return log.New(&logAdapter{log: l, problems: p, enqueue: enqueue}, "", 0)
}

// maxLogLineSize truncates log lines, in bytes. They can contain data from peers.
const maxLogLineSize = 1000

// logInterval is the minimum interval between similar log lines. A failed node or a port scan causes many.
const logInterval = 10 * time.Second

// Write implements io.Writer. It never blocks.
func (a *logAdapter) Write(line []byte) (int, error) {
	text := string(line[:min(len(line), maxLogLineSize)])
	a.enqueue(func() { a.handleLine(text) })
	return len(line), nil
}

// handleLine records any Problem that the line indicates, and logs the line unless a similar one was logged recently.
func (a *logAdapter) handleLine(line string) {
	level, text := parseLine(line)
	problem, peer, known := classifyLogLine(text)
	if known {
		a.problems.record(problem, peer)
	}
	// problemRecorder logs these with advice.
	if known || strings.HasPrefix(text, "Conflicting address") {
		level = zapcore.DebugLevel
	}
	if level <= zapcore.DebugLevel || a.problems.allowLog("line "+rateLimitKey(text), logInterval) {
		if entry := a.log.Check(level, text); entry != nil {
			entry.Write()
		}
	}
}

// parseLine returns the level and message of a memberlist log line. Errors become warnings, because they are network
// failures that memberlist handles.
func parseLine(line string) (zapcore.Level, string) {
	level := zapcore.InfoLevel
	text := strings.TrimSpace(line)
	if strings.HasPrefix(text, "[") {
		name, rest, found := strings.Cut(text[1:], "]")
		if found {
			text = strings.TrimSpace(rest)
			switch name {
			case "DEBUG":
				level = zapcore.DebugLevel
			case "WARN", "ERR", "ERROR":
				level = zapcore.WarnLevel
			}
		}
	} else if strings.HasPrefix(text, "Err: ") {
		level = zapcore.WarnLevel
	}
	return level, strings.TrimSpace(strings.TrimPrefix(text, "memberlist:"))
}

// rateLimitKey returns the first three words of text, which identify similar lines.
func rateLimitKey(text string) string {
	words := strings.Fields(text)
	return strings.Join(words[:min(len(words), 3)], " ")
}
