package duration

import (
	"regexp"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	pattern := regexp.MustCompile(Pattern)
	for text, want := range map[string]time.Duration{
		"0": 0, "90s": 90 * time.Second, "1.5h": 90 * time.Minute, "2d": 48 * time.Hour, "1d12h30m": 36*time.Hour + 30*time.Minute, "1w": 168 * time.Hour,
	} {
		if got, err := Parse(text); got != want || err != nil || !pattern.MatchString(text) {
			t.Errorf("%q: got %v and %v, want %v and a match of Pattern", text, got, err, want)
		}
	}
	for _, text := range []string{"", "60", "d", "1 d", "1.5d", "1day"} {
		if _, err := Parse(text); err == nil || pattern.MatchString(text) {
			t.Errorf("Parse or Pattern accepts %q", text)
		}
	}
}
