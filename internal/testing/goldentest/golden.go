// Package goldentest compares what a test has made with a file. With the flag -update, it first writes the file.
package goldentest

import (
	"bytes"
	"flag"
	"os"
	"testing"
)

var update = flag.Bool("update", false, "write the golden files")

// Text compares a text that may change on purpose.
func Text(t testing.TB, file, got string) {
	t.Helper()
	if want := load(t, file, []byte(got)); got != string(want) {
		t.Errorf("%s differs (go test -update writes it):\n%s", file, got)
	}
}

// Format compares data in a released format, and returns the file's content for the test to decode.
func Format(t testing.TB, file string, got []byte) []byte {
	t.Helper()

	want := load(t, file, got)
	if !bytes.Equal(got, want) {
		t.Errorf("the format of %s has changed: raise its version, and keep reading this one\ngot  %q\nwant %q",
			file, got, want)
	}

	return want
}

func load(t testing.TB, file string, got []byte) []byte {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	return want
}
