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
	if strings.HasPrefix(text, `"`) {
		if err := json.Unmarshal(q[name], &text); err != nil {
			return string(q[name])
		}
	}
	return text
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

	ten, two := -len(frac), 0
	switch {
	case suffix == "":
	case len(suffix) == 2 && suffix[1] == 'i' && strings.Contains("KMGTPE", suffix[:1]):
		two = 10 * (1 + strings.Index("KMGTPE", suffix[:1]))
	case len(suffix) == 1 && strings.Contains("num", suffix):
		ten += -9 + 3*strings.Index("num", suffix)
	case len(suffix) == 1 && strings.Contains("kMGTPE", suffix):
		ten += 3 * (1 + strings.Index("kMGTPE", suffix))
	case suffix[0] == 'e' || suffix[0] == 'E':
		e, err := strconv.ParseInt(suffix[1:], 10, 32)
		if err != nil {
			return bad(errQuantity)
		}
		if n.Sign() == 0 {
			e = 0
		}
		if e > 60 {
			return bad(errTooLarge)
		}

		ten += int(max(e, -200)) // anything smaller also rounds up to one
	default:
		return bad(errQuantity)
	}

	if resource == "cpu" {
		ten += 3
	}

	n.Lsh(n, uint(two))
	power := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(max(ten, -ten))), nil)
	if ten >= 0 {
		n.Mul(n, power)
	} else if _, r := n.DivMod(n, power, new(big.Int)); r.Sign() > 0 && s[0] != '-' {
		n.Add(n, big.NewInt(1)) // rounds up; a negative number towards zero
	}

	if s[0] == '-' {
		n.Neg(n)
	}
	if !n.IsInt64() {
		return bad(errTooLarge)
	}

	return n.Int64(), nil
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
