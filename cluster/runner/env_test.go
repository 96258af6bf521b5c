package runner

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

func TestExpandReferences(t *testing.T) {
	env := Environment{values: map[string]string{"A": "a", "REF": "$(A)", "EMPTY": ""}}
	for text, want := range map[string]string{
		"$(A)-$(A)": "a-a", "$(EMPTY)x": "x", "$(B)": "$(B)", "$(REF)": "$(A)", "$$(A)": "$(A)", "$$$(A)": "$a",
		"$$$$": "$$", "$$x": "$x",
		"$": "$", "a$": "a$", "$A": "$A", "${A}": "${A}", "$(A": "$(A", "$(A$$": "$(A$", "$()": "$()",
		"$(B$(A))": "$(B$(A))", "$(A))": "a)",
	} {
		if got, err := env.Expand([]string{text}); err != nil || got[0] != want {
			t.Errorf("%q expands to %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestEnvValuesReferToEachOther(t *testing.T) {
	env := Environment{values: map[string]string{"OLD": "old"}}
	env.addExpanded(map[string]string{
		"A":    "$(B)a",
		"B":    "$(OLD)b",
		"OLD":  "$(OLD)!",
		"SELF": "$(SELF)",
		"X":    "$(Y)",
		"Y":    "$(X)",
	})

	want := (map[string]string{"A": "old!ba", "B": "old!b", "OLD": "old!", "SELF": "$(SELF)", "X": "$(X)", "Y": "$(X)"})
	if !maps.Equal(env.values, want) {
		t.Errorf("%q, want %q", env.values, want)
	}

	doubling := map[string]string{"V0": "x"}
	for i := range 60 {
		doubling[fmt.Sprint("V", i+1)] = fmt.Sprintf("$(V%d)$(V%d)", i, i)
	}

	if name := (Environment{values: map[string]string{}}).addExpanded(doubling); name != "V18" {
		t.Errorf("%q is too long, want V18", name)
	}
}

func FuzzExpandReferences(f *testing.F) {
	f.Add("$(A)$$($")
	f.Fuzz(func(t *testing.T, text string) {
		escaped := strings.ReplaceAll(text, "$", "$$")
		known := func(string) (string, bool) { return "$(A)", true }
		expandReferences(text, known)
		if len(text) < maxExpandedBytes && expandReferences(escaped, known) != text {
			t.Errorf("%q does not expand to %q", escaped, text)
		}
	})
}
