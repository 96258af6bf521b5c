package pressure

import "testing"

func TestPIDsOfAMachineAndOfAContainer(t *testing.T) {
	files := map[string]string{
		"/proc/sys/kernel/pid_max":     "32768\n",
		"/proc/sys/kernel/threads-max": "190000\n",
		"/proc/loadavg":                "0.10 0.20 0.30 2/768 4321\n",
		"/sys/fs/cgroup/pids.max":      "max\n",
	}
	expect := func(wantTotal, wantFree int64) {
		t.Helper()
		total, free := measurePIDs(func(path string) string { return files[path] })
		if total != wantTotal || free != wantFree {
			t.Errorf("%d of %d are free; want %d of %d", free, total, wantFree, wantTotal)
		}
	}

	expect(32768, 32000)

	files["/sys/fs/cgroup/pids.max"], files["/sys/fs/cgroup/pids.current"] = "400\n", "150\n"
	expect(400, 250)

	clear(files)
	expect(0, 0)
}

func TestOOMScoresAreAKubelets(t *testing.T) {
	const machine = 8 << 30
	for name, c := range map[string]struct {
		spared       bool
		request      int64
		ofNode, want int
	}{
		"Guaranteed":             {true, 1 << 30, -999, -997},
		"no request":             {false, 0, -999, 1000},
		"a tiny request":         {false, 1 << 20, -999, 999},
		"a quarter":              {false, 2 << 30, -999, 750},
		"more than the machine":  {false, 1 << 62, -999, 3},
		"a node without a score": {true, 1 << 30, 0, 2},
		"a node that goes first": {false, 2 << 30, 1000, 1000},
	} {
		if got := chooseOOMScore(c.spared, c.request, machine, c.ofNode); got != c.want {
			t.Errorf("%s: the score is %d; want %d", name, got, c.want)
		}
	}
}
