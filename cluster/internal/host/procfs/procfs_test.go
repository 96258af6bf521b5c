package procfs

import (
	"os"
	"runtime"
	"slices"
	"testing"
	"time"
)

func TestParseStat(t *testing.T) {
	const rest = " Z 7 8 9 0 -1 4194304 90 0 0 0 1 2 3 4 20 0 2 0 12345 2703360 313\n"
	want := Stat{
		Name:    "a) R (b",
		State:   "Z",
		Parent:  7,
		Session: 9,
		Threads: 2,
		CPU:     100 * time.Millisecond,
		Start:   "12345",
	}

	got := parseStat("42 (a) R (b)" + rest)
	if got != want {
		t.Errorf("got %+v; want %+v", got, want)
	}
	if got.HasEnded() {
		t.Error("a process has ended while a thread of it runs")
	}

	for _, text := range []string{"", "42 (a) R 7", "42 )(" + rest, rest} {
		if got := parseStat(text); got != (Stat{}) {
			t.Errorf("%q gives %+v", text, got)
		}
	}
}

func TestOwnProcess(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("it needs Linux")
	}

	pid := os.Getpid()
	if s := ReadStat(pid); s.Parent != os.Getppid() || s.Start == "" || s.HasEnded() {
		t.Errorf("its Stat is %+v", s)
	}
	if !slices.Contains(PIDs(), pid) || Memory(pid) <= 0 {
		t.Errorf("it has %d bytes, or is not among %v", Memory(pid), PIDs())
	}
}
