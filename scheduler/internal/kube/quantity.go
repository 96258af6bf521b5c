package kube

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Quantities maps resource names to JSON strings or numbers.
type Quantities map[string]json.RawMessage

// FormatQuantities converts amounts to quantities.
func FormatQuantities(r map[string]int64) Quantities {
	if len(r) == 0 {
		return nil
	}
	q := Quantities{}
	for name, v := range r {
		q[name] = json.RawMessage(`"` + FormatQuantity(name, v) + `"`)
	}
	return q
}

func (q Quantities) unquotedValue(name string) string {
	text := string(q[name])
	if len(text) < 2 || text[0] != '"' {
		return text
	}

	inner, isClosed := strings.CutSuffix(text[1:], `"`)
	if isClosed && !strings.ContainsFunc(inner, func(r rune) bool { return r < '#' || r > '~' || r == '\\' }) {
		return inner
	}

	var unescaped string
	if err := json.Unmarshal(q[name], &unescaped); err != nil {
		return text
	}

	return unescaped
}

// Parse returns the amounts, and adds a fault under path for each invalid quantity.
func (q Quantities) Parse(path string, l *[]manifest.Fault) map[string]int64 {
	if len(q) == 0 {
		return nil
	}

	r := make(map[string]int64, len(q))
	for _, name := range slices.Sorted(maps.Keys(q)) {
		text := q.unquotedValue(name)
		v, err := ParseQuantity(name, text)
		if err == nil && v < 0 {
			err = fmt.Errorf("%q must not be negative", text)
		}

		if err != nil {
			*l = append(*l, manifest.Fault{Path: path + "[" + name + "]", Reason: err.Error()})
			continue
		}

		r[name] = v
	}

	return r
}

// Errors of ParseQuantity.
var (
	errQuantity = errors.New("is not a quantity, such as 2, 0.5, 500m, 1e3 or 1Gi")
	errTooLarge = errors.New("is too large")
)

// ParseQuantity implements scheduler.ParseQuantity, which documents the syntax.
func ParseQuantity(resource, s string) (int64, error) {
	if n, ok := parseUsualQuantity(resource, s); ok {
		return n, nil
	}
	return parseAnyQuantity(resource, s)
}

// parseUsualQuantity parses a short whole number with one of the usual suffixes, without big numbers.
func parseUsualQuantity(resource, s string) (n int64, ok bool) {
	const maxDigits = 6 // so nothing overflows

	digits := 0
	for ; digits < min(len(s), maxDigits) && '0' <= s[digits] && s[digits] <= '9'; digits++ {
		n = 10*n + int64(s[digits]-'0')
	}

	suffix := s[digits:]
	switch {
	case digits == 0:
		return 0, false
	case resource == "cpu" && suffix == "m":
		return n, true
	case resource == "cpu":
		n *= 1000
	}

	switch suffix {
	case "":
		return n, true
	case "Ki":
		return n << 10, true
	case "Mi":
		return n << 20, true
	case "Gi":
		return n << 30, true
	}

	return 0, false
}

func parseAnyQuantity(resource, s string) (int64, error) {
	bad := func(err error) (int64, error) { return 0, fmt.Errorf("%q %w", s, err) }

	rest := strings.TrimLeft(s, "+-")
	if len(s)-len(rest) > 1 || len(s) > 100 {
		return bad(errQuantity)
	}

	end := strings.IndexFunc(rest, func(r rune) bool { return (r < '0' || r > '9') && r != '.' })
	if end < 0 {
		end = len(rest)
	}

	number, suffix := rest[:end], rest[end:]
	whole, frac, _ := strings.Cut(number, ".")
	n, ok := new(big.Int).SetString(whole+frac, 10)
	if !ok || strings.Contains(frac, ".") {
		return bad(errQuantity)
	}

	// The value is n × 10^ten × 2^two.
	ten, two, err := parseSuffix(suffix, n.Sign() == 0)
	if err != nil {
		return bad(err)
	}
	ten -= len(frac)
	if resource == "cpu" {
		ten += 3 // millicores
	}

	n.Lsh(n, uint(two))
	power := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(max(ten, -ten))), nil)
	if ten >= 0 {
		n.Mul(n, power)
	} else {
		_, remainder := n.DivMod(n, power, new(big.Int))
		if remainder.Sign() > 0 && s[0] != '-' {
			n.Add(n, big.NewInt(1)) // rounds up; a negative number towards zero
		}
	}

	if s[0] == '-' {
		n.Neg(n)
	}
	if !n.IsInt64() {
		return bad(errTooLarge)
	}

	return n.Int64(), nil
}

// parseSuffix returns the powers of ten and of two that a quantity's suffix stands for. If the number is zero, no
// exponent is too large.
func parseSuffix(suffix string, isZero bool) (ten, two int, err error) {
	switch {
	case suffix == "":
		return 0, 0, nil
	case len(suffix) == 2 && suffix[1] == 'i' && strings.Contains("KMGTPE", suffix[:1]):
		return 0, 10 * (1 + strings.Index("KMGTPE", suffix[:1])), nil
	case len(suffix) == 1 && strings.Contains("num", suffix):
		return -9 + 3*strings.Index("num", suffix), 0, nil
	case len(suffix) == 1 && strings.Contains("kMGTPE", suffix):
		return 3 * (1 + strings.Index("kMGTPE", suffix)), 0, nil
	case suffix[0] != 'e' && suffix[0] != 'E':
		return 0, 0, errQuantity
	}

	exponent, err := strconv.ParseInt(suffix[1:], 10, 32)
	switch {
	case err != nil:
		return 0, 0, errQuantity
	case isZero:
		return 0, 0, nil
	case exponent > 60:
		return 0, 0, errTooLarge
	}

	return int(max(exponent, -200)), 0, nil // anything smaller also rounds up to one
}

// FormatQuantity writes a quantity so that ParseQuantity reads it back.
func FormatQuantity(resource string, v int64) string {
	if resource == "cpu" {
		if v%1000 == 0 {
			return strconv.FormatInt(v/1000, 10)
		}
		return strconv.FormatInt(v, 10) + "m"
	}

	units := []string{"", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"}
	i := 0
	for ; v != 0 && v%1024 == 0 && i < len(units)-1; i++ {
		v /= 1024
	}

	return strconv.FormatInt(v, 10) + units[i]
}
