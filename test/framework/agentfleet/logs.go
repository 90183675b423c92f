package agentfleet

import (
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap/zapcore"
)

// maxWarnings is the number of recent warnings that a Fleet keeps.
const maxWarnings = 100

// LogCount returns how often the agents have logged message, at the info level or above.
func (f *Fleet) LogCount(message string) int {
	f.logs.mu.Lock()
	defer f.logs.mu.Unlock()
	return f.logs.counts[message]
}

// Warnings returns the most recent warnings and errors that the agents have logged, oldest first.
func (f *Fleet) Warnings() []string {
	f.logs.mu.Lock()
	defer f.logs.mu.Unlock()
	return slices.Clone(f.logs.warnings)
}

// logRecorder aggregates the logs of all agents.
type logRecorder struct {
	mu       sync.Mutex
	counts   map[string]int // by message
	warnings []string
}

// recordingCore is the zapcore.Core of one agent. It discards entries once the agent has been killed.
type recordingCore struct {
	recorder *logRecorder
	conn     *apiConnection
	fields   []zapcore.Field
}

func (c *recordingCore) Enabled(level zapcore.Level) bool { return level >= zapcore.InfoLevel }
func (c *recordingCore) Sync() error                      { return nil }

func (c *recordingCore) With(fields []zapcore.Field) zapcore.Core {
	return &recordingCore{recorder: c.recorder, conn: c.conn, fields: slices.Concat(c.fields, fields)}
}

// Check implements zapcore.Core. It selects the entries at the info level and above for Write.
func (c *recordingCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}
	return checked
}

// Write counts the entry's message. For a warning or error, it also stores the message and fields, and keeps only the
// newest maxWarnings. Write ignores the entries of a disconnected agent, because a killed process would not log
// anything.
func (c *recordingCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	if c.conn.isClosed() {
		return nil
	}

	recorder := c.recorder
	recorder.mu.Lock()
	defer recorder.mu.Unlock()
	if recorder.counts == nil {
		recorder.counts = make(map[string]int)
	}
	recorder.counts[entry.Message]++
	if entry.Level < zapcore.WarnLevel {
		return nil
	}

	warning := formatLogEntry(entry.Message, slices.Concat(c.fields, fields))
	recorder.warnings = append(recorder.warnings, warning)
	if len(recorder.warnings) > maxWarnings {
		recorder.warnings = slices.Delete(recorder.warnings, 0, 1)
	}
	return nil
}

// formatLogEntry returns a message followed by its fields, as in "failed map[node:a]".
func formatLogEntry(message string, fields []zapcore.Field) string {
	encoder := zapcore.NewMapObjectEncoder()
	for _, field := range fields {
		field.AddTo(encoder)
	}
	return fmt.Sprint(message, " ", encoder.Fields)
}
