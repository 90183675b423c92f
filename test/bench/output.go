package main

import (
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

// emptyCell fills the table cells that do not apply to a metric.
const emptyCell = "-"

// printTable writes the metrics as an aligned table, one per row. Cells that do not apply contain a dash.
func printTable(w io.Writer, metrics []*metric) error {
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, "METRIC\tUNSTALE\tRANGE\tBASELINE\tRANGE\tRATIO\tGOAL\tBASELINE DESCRIPTION")
	for _, m := range metrics {
		value, valueRange := formatSamples(m.values, m.unit)
		baseline, baselineRange, baselineName := emptyCell, emptyCell, emptyCell
		if len(m.baselineValues) > 0 {
			baseline, baselineRange = formatSamples(m.baselineValues, m.unit)
			baselineName = m.baselineName
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
			m.name, value, valueRange, baseline, baselineRange, formatRatio(m), formatGoal(m), baselineName)
	}
	return table.Flush()
}

// formatRatio returns the table cell for a metric's ratio to its baseline, such as "0.25x".
func formatRatio(m *metric) string {
	ratio, ok := m.ratio()
	if !ok {
		return emptyCell
	}
	return formatNumber(ratio) + "x"
}

// formatGoal returns the table cell for a metric's goal, such as "<= 5 ms (met)".
func formatGoal(m *metric) string {
	goal, met := m.checkGoal()
	switch {
	case goal == "":
		return emptyCell
	case met:
		return goal + " (met)"
	default:
		return goal + " (missed)"
	}
}

// formatSamples formats the median with its unit, such as "41.2 MB", and the range without it, such as "40–43.5". The
// range is a single number if all samples are equal. Large byte counts are converted to kB or MB. s must not be empty.
func formatSamples(s samples, unit string) (medianText, rangeText string) {
	median := s.median()
	divisor := 1.0
	if unit == "bytes" {
		switch {
		case median >= 1e6:
			divisor, unit = 1e6, "MB"
		case median >= 1e3:
			divisor, unit = 1e3, "kB"
		}
	}
	medianText = formatNumber(median/divisor) + " " + unit

	low, high := slices.Min(s), slices.Max(s)
	rangeText = formatNumber(low / divisor)
	if low != high {
		rangeText += "–" + formatNumber(high/divisor)
	}
	return medianText, rangeText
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
	// Scientific notation has one digit before the decimal point, so the precision is one less than digits.
	text := strconv.FormatFloat(v, 'e', digits-1, 64)
	rounded, _ := strconv.ParseFloat(text, 64) // the text is always valid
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
	items := []jsonMetric{} // a nil slice would be encoded as null
	for _, m := range metrics {
		items = append(items, newJSONMetric(m))
	}
	data, err := json.MarshalIndent(items, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the metrics: %w", err)
	}
	return os.WriteFile(path, data, 0o644)
}

// newJSONMetric converts a metric to its JSON form, which has only the rounded medians of the samples.
func newJSONMetric(m *metric) jsonMetric {
	item := jsonMetric{Name: m.name, Value: roundSignificant(m.values.median(), jsonDigits), Unit: m.unit}
	if len(m.baselineValues) > 0 {
		item.Baseline = &jsonBaseline{
			Description: m.baselineName,
			Value:       roundSignificant(m.baselineValues.median(), jsonDigits),
		}
	}
	if ratio, ok := m.ratio(); ok {
		rounded := roundSignificant(ratio, jsonDigits)
		item.Ratio = &rounded
	}
	if goal, met := m.checkGoal(); goal != "" {
		item.Goal = &goal
		item.Met = &met
	}
	return item
}
