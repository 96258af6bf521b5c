package dns

import (
	"slices"
	"sort"
	"strings"

	mdns "github.com/miekg/dns"
)

// suffixTable maps domains to values and finds the longest match for a name. Once filled, it is safe for concurrent
// reads.
type suffixTable[T comparable] struct {
	values map[string]T // by canonical name

	depths []int // the distinct label counts of these names, in descending order
}

func newSuffixTable[T comparable]() *suffixTable[T] { return &suffixTable[T]{values: map[string]T{}} }

// addSuffix maps a domain to a value, which must not be T's zero value.
func (t *suffixTable[T]) addSuffix(name string, to T) {
	t.values[name] = to
	if n := mdns.CountLabel(name); !slices.Contains(t.depths, n) {
		t.depths = append(t.depths, n)
		sort.Sort(sort.Reverse(sort.IntSlice(t.depths))) // not generic, or each importer would compile a sort
	}
}

// matchName returns the value for the longest suffix of name, or T's zero value.
func (t *suffixTable[T]) matchName(name string) (to T) {
	for {
		if found := t.values[name]; found != to || name == "." {
			return found
		}
		i, end := mdns.NextLabel(name, 0)
		name = name[i:]
		if end {
			name = "."
		}
	}
}

// matchLabels is a faster matchName. starts holds the offsets of the name's labels and of its end.
func (t *suffixTable[T]) matchLabels(name []byte, starts []uint8) (to T) {
	labels := len(starts) - 1
	for _, depth := range t.depths {
		if depth > labels {
			continue
		}

		suffix := name[starts[labels-depth]:]
		if depth == 0 {
			suffix = rootName
		}

		if found := t.values[string(suffix)]; found != to {
			return found
		}
	}

	return to
}

var rootName = []byte(".")

const invalidSuffixReason = "must be a domain name without *; subdomains are always included"

// canonicalSuffix returns the canonical form of a domain for a suffixTable, or "" if it is invalid.
func canonicalSuffix(name string) string {
	if strings.HasPrefix(name, "*") { // it would be matched literally, not as a wildcard
		return ""
	}
	return canonicalName(name)
}
