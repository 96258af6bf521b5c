package main

import (
	"os"
	"strings"
	"testing"
)

func TestWriteSizes(t *testing.T) {
	all := newSizeResults()
	dir := t.TempDir()
	file := rawTablePath(dir, "membership")
	if err := writeRawTable(dir, "membership", "A remark.\n"); err != nil {
		t.Fatal(err)
	}

	for i := range sizes { // one after the other, as they are measured
		for m := range measures {
			for p := range sizePeers {
				all[m][p] = append(all[m][p], float64((m+1)*100+p*10+i))
			}
		}
		if err := all.writeTable(dir); err != nil {
			t.Fatal(err)
		}
	}

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{"A remark.\n", "| members | | 10 | 30 | 100 | 300 | 500 |\n",
		"| join: time to converge, s | ours | 100 | 101 | 102 | 103 | 104 |\n|  | memberlist 0.6.0 | 110 |"} {
		if strings.Count(string(text), want) != 1 {
			t.Errorf("not once %q in:\n%s", want, text)
		}
	}
}
