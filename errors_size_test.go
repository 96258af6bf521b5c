package clusterparts

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestErrorsGrowLinearlyWithTheInput(t *testing.T) {
	parse := func(s string) error {
		_, err := ParseSelector(s)
		return err
	}
	badLabels := func(n int) Labels {
		labels := Labels{}
		for i := range n {
			labels[fmt.Sprint("k", i)] = "a b"
		}
		return labels
	}

	for name, reject := range map[string]func(n int) error{
		"values of a selector": func(n int) error { return parse("k in (" + strings.Repeat("a@b,", n) + "c)") },
		"values of a long key": func(n int) error {
			return parse(strings.Repeat("é", 5*n) + " in (" + strings.Repeat("a@b,", n) + "c)")
		},
		"labels of a long name": func(n int) error {
			return Pod{Namespace: "a", Name: strings.Repeat("p", 10*n), Labels: badLabels(n)}.Validate()
		},
	} {
		small, large := reject(100).Error(), reject(1000).Error()
		if len(large) > 11*len(small) || !utf8.ValidString(large) {
			t.Errorf("%s: the error grows from %d to %d bytes: %.200q", name, len(small), len(large), large)
		}
	}
}
