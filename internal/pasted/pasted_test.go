package pasted_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/pasted"
)

// hide turns the visible signs of the tests into a no-break space and a zero-width space.
var hide = strings.NewReplacer("_", "\u00a0", "^", "\u200b").Replace

func TestCausesInJSON(t *testing.T) {
	for text, want := range map[string]string{
		"```json\n{}":     "line 1: a Markdown code fence",
		"[\"_\",\n_1]":    "line 2: a no-break space",
		"\ufeff{}":        "line 1: a zero-width byte order mark",
		"[\n\t\"a\tb\"]":  "line 2: a tab",
		"[\t\"_\" \"b\"]": "invalid character",
		"[\t":             "unexpected end",
		"":                "unexpected end",
		"[\t\"_\"]":       "<nil>",
	} {
		data := []byte(hide(text))
		if err := pasted.ExplainJSON(data, json.Unmarshal(data, new(any))); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%q gives %v; want %s", text, err, want)
		}
	}
}

func FuzzFindInJSON(f *testing.F) {
	f.Add(hide("{\n\t\"a\":_1}\n```"))
	f.Fuzz(func(t *testing.T, text string) {
		if _, cause := pasted.FindInJSON([]byte(text)); cause != "" && json.Valid([]byte(text)) {
			t.Errorf("%q is valid, but has %s", text, cause)
		}
	})
}
