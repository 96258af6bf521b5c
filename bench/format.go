package main

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// formatFigure formats f with about three significant digits and a suffix k or M.
func formatFigure(f float64) string {
	switch a := math.Abs(f); {
	case a >= 999_500:
		return fmt.Sprintf("%.3g M", f/1e6)
	case a >= 1e4:
		return fmt.Sprintf("%.3g k", f/1e3)
	case a >= 100:
		return fmt.Sprintf("%.0f", f)
	default:
		return fmt.Sprintf("%.3g", f)
	}
}

// thousandfold is the unit that is a thousand times as large.
var thousandfold = map[string]string{"ns": "µs", "µs": "ms", "ms": "s", "B": "KB", "KB": "MB"}

// formatQuantity formats f with its unit, or with a larger unit where f would need a suffix: 31.6 s, not 31.6 k ms.
func formatQuantity(f float64, unit string) string {
	if larger := thousandfold[unit]; larger != "" && math.Abs(f) >= 1e4 {
		return formatQuantity(f/1000, larger)
	}
	if unit == "×" {
		return formatRatio(f)
	}
	return formatFigure(f) + " " + unit
}

func formatRatio(r float64) string {
	if r < 1000 {
		return formatFigure(r) + " ×"
	}
	return formatThousands(int(roundToDigits(r, 3))) + " ×"
}

// parseRatio reads what formatRatio wrote.
func parseRatio(text string) (float64, error) {
	return strconv.ParseFloat(strings.NewReplacer(" ×", "", ",", "").Replace(text), 64)
}

// formatRange names the unit once if both ends have the same.
func formatRange(low, high float64, unit string) string {
	from, to := formatQuantity(low, unit), formatQuantity(high, unit)
	if space := strings.LastIndex(from, " "); strings.HasSuffix(to, from[space:]) {
		from = from[:space]
	}
	return from + "–" + to
}

func roundToDigits(f float64, digits int) float64 {
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(f, 'g', digits, 64), 64)
	return rounded
}

// formatThousands formats n with thousands separators.
func formatThousands(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", formatThousands(n/1000), n%1000)
}

// formatLine returns a line of a Markdown table.
func formatLine(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

func formatHeader(columns []string) string {
	return formatLine(columns...) + strings.Repeat("|---", len(columns)) + "|\n"
}
