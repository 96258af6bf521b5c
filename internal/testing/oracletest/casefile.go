// Package oracletest reads the test cases that an oracle has recorded. A file has one JSON value on each line, and is
// compressed if its name ends in ".gz".
package oracletest

import (
	"bufio"
	"compress/gzip"
	"encoding/json"
	"io"
	"iter"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
)

// First returns the first n cases, or all if there are fewer.
func First[Case any](t testing.TB, file string, n int) []Case {
	return slices.Collect(Sample[Case](t, file, func(index int) bool { return index < n }))
}

// Sample yields the cases that isSampled chooses, and does not decode the others.
func Sample[Case any](t testing.TB, file string, isSampled func(index int) bool) iter.Seq[Case] {
	return func(yield func(Case) bool) {
		lines := bufio.NewScanner(open(t, file))
		lines.Buffer(nil, math.MaxInt)

		for index := 0; lines.Scan(); index++ {
			if !isSampled(index) {
				continue
			}

			var c Case
			if err := json.Unmarshal(lines.Bytes(), &c); err != nil {
				t.Fatalf("decoding line %d of %s: %v", index+1, file, err)
			}
			if !yield(c) {
				return
			}
		}

		if err := lines.Err(); err != nil {
			t.Fatalf("reading %s: %v", file, err)
		}
	}
}

func open(t testing.TB, file string) io.Reader {
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })

	if !strings.HasSuffix(file, ".gz") {
		return f
	}

	unpacked, err := gzip.NewReader(f)
	if err != nil {
		t.Fatalf("unpacking %s: %v", file, err)
	}

	return unpacked
}
