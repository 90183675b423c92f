package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"text/tabwriter"
)

// Significant digits of the two output formats.
const (
	tableDigits = 3
	jsonDigits  = 6
)

func printTable(w io.Writer, metrics []*metric) error {
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "METRIC\tUNSTALE\tRANGE\tBASELINE\tRANGE\tRATIO\tGOAL\tBASELINE DESCRIPTION")
	for _, m := range metrics {
		value, valueRange := formatSamples(m.values, m.unit)
		baseline, baselineRange, baselineName, ratioText, goalText := "-", "-", "-", "-", "-"
		if len(m.baselineValues) > 0 {
			baseline, baselineRange = formatSamples(m.baselineValues, m.unit)
			baselineName = m.baselineName
		}
		if ratio, ok := m.ratio(); ok {
			ratioText = formatNumber(ratio) + "x"
		}
		if goal, met := m.checkGoal(); met {
			goalText = goal + " (met)"
		} else if goal != "" {
			goalText = goal + " (missed)"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", m.name, value, valueRange, baseline, baselineRange, ratioText, goalText, baselineName)
	}
	return table.Flush()
}

// formatSamples formats the median and the range. It converts large byte counts to kB or MB.
func formatSamples(s samples, unit string) (median, valueRange string) {
	scale := 1.0
	if unit == "bytes" {
		switch m := s.median(); {
		case m >= 1e6:
			scale, unit = 1e6, "MB"
		case m >= 1e3:
			scale, unit = 1e3, "kB"
		}
	}
	low, high := slices.Min(s), slices.Max(s)
	valueRange = formatNumber(low / scale)
	if low != high {
		valueRange += "–" + formatNumber(high/scale)
	}
	return formatNumber(s.median()/scale) + " " + unit, valueRange
}

// formatNumber formats integers exactly, and other numbers with tableDigits significant digits.
func formatNumber(v float64) string {
	if v == float64(int64(v)) {
		return strconv.FormatInt(int64(v), 10)
	}
	return strconv.FormatFloat(roundSignificant(v, tableDigits), 'f', -1, 64)
}

// roundSignificant rounds v to the given number of significant digits.
func roundSignificant(v float64, digits int) float64 {
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(v, 'e', digits-1, 64), 64) // the text is always valid
	return rounded
}

// jsonMetric is an element of the array in bench.json. Fields that do not apply are null.
type jsonMetric struct {
	Name     string        `json:"name"`
	Value    float64       `json:"value"`
	Unit     string        `json:"unit"`
	Baseline *jsonBaseline `json:"baseline"`
	Ratio    *float64      `json:"ratio"`
	Goal     *string       `json:"goal"`
	Met      *bool         `json:"met"`
}

type jsonBaseline struct {
	Description string  `json:"description"`
	Value       float64 `json:"value"`
}

func writeJSON(path string, metrics []*metric) error {
	data, err := encodeJSON(metrics)
	if err != nil {
		return fmt.Errorf("encode the metrics: %w", err)
	}
	return os.WriteFile(path, data, 0o644)
}

func encodeJSON(metrics []*metric) ([]byte, error) {
	items := []jsonMetric{}
	for _, m := range metrics {
		item := jsonMetric{Name: m.name, Value: roundSignificant(m.values.median(), jsonDigits), Unit: m.unit}
		if len(m.baselineValues) > 0 {
			item.Baseline = &jsonBaseline{Description: m.baselineName, Value: roundSignificant(m.baselineValues.median(), jsonDigits)}
		}
		if ratio, ok := m.ratio(); ok {
			ratio = roundSignificant(ratio, jsonDigits)
			item.Ratio = &ratio
		}
		if goal, met := m.checkGoal(); goal != "" {
			item.Goal, item.Met = &goal, &met
		}
		items = append(items, item)
	}
	var buf bytes.Buffer
	encoder := json.NewEncoder(&buf)
	encoder.SetEscapeHTML(false) // goals contain "<"
	encoder.SetIndent("", "  ")
	err := encoder.Encode(items)
	return buf.Bytes(), err
}
