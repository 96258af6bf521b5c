package manifest

import (
	"bytes"
	"math"
	"strconv"
)

// shortenWholeNumbers writes 2.0 and 2e0 in valid JSON as 2, as kubectl does before it sends an object. It copies data
// only if there is such a number.
func shortenWholeNumbers(data []byte) []byte {
	var out []byte
	copied := 0
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case c == '"':
			for i++; data[i] != '"'; i++ {
				if data[i] == '\\' {
					i++
				}
			}
		case c == '-' || '0' <= c && c <= '9':
			end := len(data) - len(bytes.TrimLeft(data[i:], "+-.0123456789Ee"))
			if number := data[i:end]; bytes.ContainsAny(number, ".Ee") {
				if f, err := strconv.ParseFloat(string(number), 64); err == nil && isWhole(f) {
					out, copied = strconv.AppendInt(append(out, data[copied:i]...), int64(f), 10), end
				}
			}
			i = end - 1
		}
	}

	if out == nil {
		return data
	}

	return append(out, data[copied:]...)
}

func isWhole(f float64) bool { return f == math.Trunc(f) && math.Abs(f) < 1<<53 }

// FormatFloat writes a number that was decoded as a float so that it does not look like an integer.
func FormatFloat(f float64) string {
	if isWhole(f) {
		return strconv.FormatFloat(f, 'f', 1, 64)
	}
	return strconv.FormatFloat(f, 'g', -1, 64)
}
