package process

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestExpandReferences(t *testing.T) {
	env := environment{"A": "a", "REF": "$(A)", "EMPTY": ""}
	for text, want := range map[string]string{
		"$(A)-$(A)": "a-a", "$(EMPTY)x": "x", "$(B)": "$(B)", "$(REF)": "$(A)", "$$(A)": "$(A)", "$$$(A)": "$a", "$$$$": "$$", "$$x": "$x",
		"$": "$", "a$": "a$", "$A": "$A", "${A}": "${A}", "$(A": "$(A", "$(A$$": "$(A$", "$()": "$()", "$(B$(A))": "$(B$(A))", "$(A))": "a)",
	} {
		if got, err := env.expandCommand([]string{text}); err != nil || got[0] != want {
			t.Errorf("%q expands to %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestEnvValuesReferToEachOther(t *testing.T) {
	env := environment{"OLD": "old"}
	env.addExpanded(map[string]string{"A": "$(B)a", "B": "$(OLD)b", "OLD": "$(OLD)!", "SELF": "$(SELF)", "X": "$(Y)", "Y": "$(X)"})
	if want := (environment{"A": "old!ba", "B": "old!b", "OLD": "old!", "SELF": "$(SELF)", "X": "$(X)", "Y": "$(X)"}); !maps.Equal(env, want) {
		t.Errorf("%q, want %q", env, want)
	}
	doubling := map[string]string{"V0": "x"}
	for i := range 60 {
		doubling[fmt.Sprint("V", i+1)] = fmt.Sprintf("$(V%d)$(V%d)", i, i)
	}
	if name := (environment{}).addExpanded(doubling); name != "V18" {
		t.Errorf("%q is too long, want V18", name)
	}
}

func FuzzExpandReferences(f *testing.F) {
	f.Add("$(A)$$($")
	f.Fuzz(func(t *testing.T, text string) {
		escaped := strings.ReplaceAll(text, "$", "$$")
		known := func(string) (string, bool) { return "$(A)", true }
		if expandReferences(text, known); len(text) < maxExpandedBytes && expandReferences(escaped, known) != text {
			t.Errorf("%q does not expand to %q", escaped, text)
		}
	})
}

func FuzzProcessFiles(f *testing.F) {
	f.Add(`{"version":1,"shim":{"pid":-1},"main":{"pid":0}}`)
	f.Add("0\n")
	f.Fuzz(func(t *testing.T, text string) {
		dir := t.TempDir()
		os.WriteFile(filepath.Join(dir, processRecordFile), []byte(text), 0o600)
		os.WriteFile(filepath.Join(dir, processStatusFile), []byte(text), 0o600)
		if record, _ := readProcessRecord(dir); record != nil && min(record.Shim.PID, record.Main.PID) <= 1 {
			t.Errorf("a signal to %+v would reach other processes", record)
		}
		if status := readProcessStatus(dir); status.exited && !status.started {
			t.Error("it has exited without a start")
		}
	})
}
