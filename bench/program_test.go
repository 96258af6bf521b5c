package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMissingProgram(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "none")
	_, err := runEmbed(t.Context(), missing)
	if !errors.Is(err, errUnjudged) || !strings.Contains(err.Error(), "peers/build") {
		t.Errorf("running what is not built: %v", err)
	}
	if _, err := fileSizeMB(missing); !errors.Is(err, errUnjudged) {
		t.Errorf("the size of what is not built: %v", err)
	}
}

// fake is a contender's program in sh: $1 is the work, $2 the file for the figures.
func fake(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fake")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestRunEmbed(t *testing.T) {
	if _, err := os.Stat("/bin/sh"); err != nil {
		t.Skip("no shell:", err)
	}

	path := fake(t, `echo hello; echo world >&2; echo "{\"close_ms\": 7, \"goroutines\": 42}" >"$2"`)
	o, err := runEmbed(t.Context(), path)
	if err != nil || o.logged != len("hello\nworld\n") || o.CloseMS != 7 || o.Goroutines != 42 {
		t.Errorf("%+v, %v", o, err)
	}

	_, err = runEmbed(t.Context(), fake(t, `echo why >&2; exit 3`))
	if err == nil || errors.Is(err, errUnjudged) || !strings.Contains(err.Error(), "why") {
		t.Errorf("a program that fails: %v", err)
	}

	if _, err := runEmbed(t.Context(), fake(t, `true`)); err == nil {
		t.Error("a program without figures passes")
	}
}

func TestTurnsOfProgram(t *testing.T) {
	if _, err := os.Stat("/bin/sh"); err != nil {
		t.Skip("no shell:", err)
	}
	if _, err := startWorker(t.Context(), filepath.Join(t.TempDir(), "none"), "puts"); !errors.Is(err, errUnjudged) {
		t.Errorf("starting what is not built: %v", err)
	}

	p, err := startWorker(t.Context(),
		fake(t, `test -d "$4" || exit 9; n=$3; echo $n; while read x; do n=$((n+1)); echo $n; done`), "puts", "41")
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []float64{42, 43} {
		if got, err := p.runTurn(); err != nil || got != want {
			t.Errorf("a turn: %v, %v; want %v", got, err, want)
		}
	}

	if err := p.close(); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(p.dir); !errors.Is(err, os.ErrNotExist) {
		t.Error("its directory is still there")
	}

	_, err = startWorker(t.Context(), fake(t, `echo why >&2; exit 3`), "puts")
	if err == nil || !strings.Contains(err.Error(), "why") {
		t.Errorf("a program that fails at once: %v", err)
	}

	p, err = startWorker(t.Context(), fake(t, `echo 1; read x; echo why >&2; exit 3`), "puts")
	if err != nil {
		t.Fatal(err)
	}

	if _, err := p.runTurn(); err == nil {
		t.Error("a turn without a figure passes")
	}
	if err := p.close(); err == nil || !strings.Contains(err.Error(), "why") {
		t.Errorf("a program that fails: %v", err)
	}
}

func TestSetupLines(t *testing.T) {
	n, err := setupLines("embedded/store/main.go")
	if err != nil || n < 1 {
		t.Errorf("embedded/store: %v lines, %v", n, err)
	}

	file := filepath.Join(t.TempDir(), "x.go")
	for text, want := range map[string]float64{
		"a\n// SETUP\nb\n\n  c\n// END\nd\n":                2,
		"// SETUP\nb\n// END\n\t// SETUP\nc\n\t// END\nx\n": 2,
		"b\n": 0,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if n, err := setupLines(file); n != want || (err == nil) != (want > 0) {
			t.Errorf("%q: %v lines, %v; want %v", text, n, err, want)
		}
	}
}
