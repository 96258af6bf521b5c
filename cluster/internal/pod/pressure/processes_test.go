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
