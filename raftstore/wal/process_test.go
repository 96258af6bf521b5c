package wal_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// childDir, where it is set, makes this process the one that TestKilledProcess kills.
const childDir = "CLUSTERPARTS_WAL_CHILD"

// runAppendingChild appends forever and reports each append.
func runAppendingChild(dir string) error {
	l, err := wal.Open(wal.Config{Dir: dir, SegmentBytes: 64 << 10})
	if err != nil {
		return err
	}

	for {
		i := l.Last() + 1
		if err := l.Append([]wal.Record{{Index: i, Data: make([]byte, i%3000)}}); err != nil {
			return err
		}
		if _, err := fmt.Println(i); err != nil {
			return err
		}

		if i%100 == 0 {
			if err := l.TruncateFront(i - 50); err != nil {
				return err
			}
		}
	}
}

// TestKilledProcess kills a real process on a real disk. Every append that it reported must survive.
func TestKilledProcess(t *testing.T) {
	dir := t.TempDir()
	for range scale.N(5) { // a unit costs 50 ms
		cmd := exec.Command(os.Args[0], "-test.run=^$")
		cmd.Env = append(os.Environ(), childDir+"="+dir)
		cmd.Stderr = os.Stderr

		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}

		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		var said uint64
		lines := bufio.NewScanner(out)
		for n := 0; lines.Scan(); n++ {
			i, err := strconv.ParseUint(strings.TrimSpace(lines.Text()), 10, 64)
			if err != nil {
				t.Errorf("the child said %q", lines.Text())
				break
			}

			said = i
			if n == 150 {
				if err := cmd.Process.Kill(); err != nil {
					t.Error(err)
				}
			}
		}

		_ = cmd.Wait()
		l := open(t, wal.Config{Dir: dir, SegmentBytes: 64 << 10})
		if last := l.Last(); said < 150 || last < said || last > said+1 {
			t.Errorf("the log ends at %d, the child said %d", last, said)
		}

		for i := l.First(); i <= l.Last(); i++ {
			if r, err := l.Get(i); err != nil || len(r.Data) != int(i%3000) {
				t.Fatalf("record %d: %v", i, err)
			}
		}

		closeLog(t, l)
	}
}
