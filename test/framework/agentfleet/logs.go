package agentfleet

import (
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap/zapcore"
)

// said counts what all agents log, and keeps the last warnings.
type said struct {
	mu       sync.Mutex
	counts   map[string]int // by message; guarded by mu
	warnings []string       // guarded by mu
}

const maxWarnings = 100

func (s *said) count(message string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts[message]
}

// A listener takes in one agent's log, while the agent lives.
type listener struct {
	said *said
	link *link
	with []zapcore.Field
}

func (l *listener) Enabled(level zapcore.Level) bool { return level >= zapcore.InfoLevel }
func (l *listener) Sync() error                      { return nil }

func (l *listener) With(fields []zapcore.Field) zapcore.Core {
	return &listener{l.said, l.link, append(l.with[:len(l.with):len(l.with)], fields...)}
}

func (l *listener) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if l.Enabled(e.Level) {
		return checked.AddCore(e, l)
	}
	return checked
}

func (l *listener) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if l.link.isCut() {
		return nil
	}
	l.said.mu.Lock()
	defer l.said.mu.Unlock()
	if l.said.counts == nil {
		l.said.counts = make(map[string]int)
	}
	l.said.counts[e.Message]++
	if e.Level < zapcore.WarnLevel {
		return nil
	}
	encoder := zapcore.NewMapObjectEncoder()
	for _, f := range append(l.with[:len(l.with):len(l.with)], fields...) {
		f.AddTo(encoder)
	}
	l.said.warnings = append(l.said.warnings, fmt.Sprint(e.Message, " ", encoder.Fields))
	if len(l.said.warnings) > maxWarnings {
		l.said.warnings = slices.Delete(l.said.warnings, 0, 1)
	}
	return nil
}
