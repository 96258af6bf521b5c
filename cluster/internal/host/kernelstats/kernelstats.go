// Package kernelstats reads what Linux counts for cgroups, for the machine, for network interfaces and for file
// systems.
//
// A cgroup may be removed at any moment, and may lack controllers. So no function fails: what cannot be read is left
// out. A scrape reads some twenty small files for each pod, so they are read without os.File and parsed in place.
package kernelstats

import (
	"bytes"
	"iter"
	"math"
)

// Reader reads the files for one summary. It is not safe for concurrent use.
type Reader struct {
	root    string
	unified bool
	buffer  []byte
	devices map[string]string // names by "major:minor"
}

// NewReader returns a Reader of the directories proc and sys below root, which is "" but in tests.
func NewReader(root string) *Reader {
	r := &Reader{root: root, buffer: make([]byte, 16<<10), devices: map[string]string{}}
	r.unified = r.readShort(root+cgroupRoot+"/cgroup.controllers") != nil
	return r
}

// parseNumber reads the digits with which text begins. It is false for "max" and for a negative number.
func parseNumber(text []byte) (n int64, isNumber bool) {
	for _, c := range text {
		if c < '0' || c > '9' {
			break
		}
		if n > (math.MaxInt64-9)/10 {
			return math.MaxInt64, true
		}
		n, isNumber = n*10+int64(c-'0'), true
	}

	return n, isNumber
}

// numberIn is parseNumber with 0 for what is no number.
func numberIn(text []byte) int64 {
	n, _ := parseNumber(text)
	return n
}

// keyedNumbers yields the lines of the form "KEY NUMBER".
func keyedNumbers(text []byte) iter.Seq2[[]byte, int64] {
	return func(yield func([]byte, int64) bool) {
		for line := range bytes.Lines(text) {
			key, rest, _ := bytes.Cut(line, []byte(" "))
			if !yield(key, numberIn(bytes.TrimLeft(rest, " "))) {
				return
			}
		}
	}
}

func numberAfter(text []byte, key string) int64 {
	for found, n := range keyedNumbers(text) {
		if string(found) == key {
			return n
		}
	}
	return 0
}
