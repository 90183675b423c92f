package config

import (
	"errors"
	"strconv"
	"strings"
)

// Percent is an integer percentage. Its text form includes the percent sign, as in "40%".
type Percent int

// UnmarshalText implements encoding.TextUnmarshaler. It does not check the range.
func (p *Percent) UnmarshalText(text []byte) error {
	number, hasSuffix := strings.CutSuffix(string(text), "%")
	parsed, err := strconv.Atoi(number)
	if err != nil || !hasSuffix {
		return errors.New("must be a whole percentage such as 40%")
	}
	*p = Percent(parsed)
	return nil
}

// MarshalText implements encoding.TextMarshaler.
func (p Percent) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String returns the percentage with its percent sign.
func (p Percent) String() string { return strconv.Itoa(int(p)) + "%" }
