package main

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// A node stops serving when its disk refuses writes, and resumes in the same process when the disk recovers.
func TestHealedDisk(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	p, url := startNode(t, "-dir", t.TempDir())
	if out, code := kv(t, "", "put", "-server", url, "a", "1"); code != 0 {
		t.Fatal(out)
	}

	limit := func(bytes uint64) {
		t.Helper()
		var was unix.Rlimit
		if err := unix.Prlimit(p.Process.Pid, unix.RLIMIT_FSIZE, nil, &was); err != nil {
			t.Fatal(err)
		}
		err := unix.Prlimit(p.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: was.Max}, nil)
		if err != nil {
			t.Fatal(err)
		}
	}

	limit(0)
	if out, code := kv(t, "", "put", "-server", url, "a", "2"); code == 0 {
		t.Fatalf("a disk that takes nothing took %q", out)
	}

	limit(unix.RLIM_INFINITY)
	again, err := p.out.ReadString('\n')

	i := strings.Index(again, "http")
	if err != nil || i < 0 {
		t.Fatalf("the node said %q, %v", again, err)
	}

	url = strings.TrimSpace(again[i:])
	for _, args := range [][]string{{"put", "-server", url, "b", "3"}, {"get", "-server", url, "a"}} {
		if out, code := kv(t, "", args...); code != 0 || args[0] == "get" && out != "1" && out != "2" {
			t.Errorf("%q: %q, exit code %d", args, out, code)
		}
	}
}
