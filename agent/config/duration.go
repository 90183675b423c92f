package config

import (
	"errors"
	"strings"
	"time"
)

// A Duration is a time.Duration that is written as Go writes it: 90s, 5m, 1h30m.
type Duration time.Duration

// UnmarshalText reads the written form.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	if err != nil {
		// The reason that the time package gives adds nothing that the example does not show.
		return errors.New("must be a duration such as 90s or 5m")
	}
	*d = Duration(parsed)
	return nil
}

// MarshalText is the written form.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String is the written form without trailing zeros: 5m, where the time package writes 5m0s.
func (d Duration) String() string {
	text := time.Duration(d).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
