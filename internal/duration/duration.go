// Package duration parses the durations in flags and in the configuration.
package duration

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/prometheus/common/model"
)

// Pattern matches every duration that Parse accepts, unless it is negative. It checks neither the size nor the order of the units.
const Pattern = `^(\+?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)|([0-9]+(y|w|d|h|m|s|ms))+)$`

// Parse accepts Go's syntax, such as 1.5h, and that of Prometheus, such as 2d12h. A day has 24 hours.
func Parse(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	d, err := model.ParseDuration(text)
	if err != nil {
		return 0, errors.New("must be a duration, such as 30m, 12h or 2d")
	}
	return time.Duration(d), nil
}

// Duration is like metav1.Duration, but is decoded by Parse.
type Duration struct{ time.Duration }

// MarshalJSON returns a string in Go's syntax.
func (d Duration) MarshalJSON() ([]byte, error) { return json.Marshal(d.String()) }

// UnmarshalJSON accepts a string.
func (d *Duration) UnmarshalJSON(data []byte) (err error) {
	var text string
	if err := json.Unmarshal(data, &text); err != nil {
		return err
	}
	d.Duration, err = Parse(text)
	return err
}
