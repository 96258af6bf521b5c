package consistency

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestMain(m *testing.M) { leak.Main(m) }

func TestEvaluate(t *testing.T) {
	for _, c := range []struct {
		voters, reports string // one letter per report: '.' missing, '!' in another format
		self            int
		want            string // the early result and (if different) the final one
	}{
		{"abc", "xxx", 0, "1 []"},
		{"abc", "xxy", 2, "2 [c]"},
		{"abc", "xxy", 0, "1 [c]"},
		{"abc", "xx.", 0, "1 []"},
		{"abc", "xy.", 0, "0 [] 3 [a b]"},
		{"abc", "xyz", 1, "3 [a b c]"},
		{"abc", "x..", 0, "0 []"},
		{"abc", ".xx", 0, "0 []"}, // it has not hashed yet
		{"abc", "x!!", 0, "0 []"}, // nothing to compare
		{"abcd", "xxyy", 0, "3 [a b c d]"},
		{"abcd", "xxxy", 3, "2 [d]"},
		{"abcde", "xx..y", 4, "0 [] 3 [a b e]"}, // two of five are no majority
		{"abcde", "xxx.y", 4, "2 [e]"},
		{"abc", "xxxy", 3, "2 []"}, // not a voter itself
		{"abc", "xx.y", 3, "2 []"},
		{"abc", "xy.x", 3, "0 [] 3 [a b]"},
		{"a", "x", 0, "1 []"},
	} {
		var b ReportSet
		id := func(i int) datadir.NodeID { return datadir.NodeID('a' + rune(i)) }
		for i, r := range c.reports {
			report := Report{Index: 7, Format: 1, Sum: [32]byte{byte(r)}}
			if r == '!' {
				report.Format = 2
			}
			if r != '.' {
				b.Add(id(i), report)
			}
		}

		var voters []datadir.NodeID
		for i := range c.voters {
			voters = append(voters, id(i))
		}

		early, reported := b.Evaluate(7, id(c.self), voters, false)
		late, others := b.Evaluate(7, id(c.self), voters, true)

		got := fmt.Sprint(late, others)
		if was := fmt.Sprint(early, reported); was != got {
			got = was + " " + got
		}

		if got != c.want {
			t.Errorf("%s of %s, for %d: %s, want %s", c.reports, c.voters, c.self, got, c.want)
		}

		if v, _ := b.Evaluate(8, id(c.self), voters, true); v != Unknown {
			t.Errorf("another mark: %d", v)
		}
	}
}

func TestReportSetIsBounded(t *testing.T) {
	var b ReportSet
	for i := range uint64(100) {
		b.Add("a", Report{Index: i})
	}

	if len(b.rounds) != maxRounds {
		t.Errorf("%d marks", len(b.rounds))
	}

	if v, _ := b.Evaluate(99, "a", []datadir.NodeID{"a"}, false); v != Consistent {
		t.Error("the newest is forgotten")
	}
}

func FuzzDecode(f *testing.F) {
	r := Report{1, 2, [32]byte{3}}
	f.Add(r.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := DecodeReport(b); err == nil && string(r.Append(nil)) != string(b[:48]) {
			t.Error("another report")
		}
	})
}
