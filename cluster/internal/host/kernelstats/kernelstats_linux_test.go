package kernelstats

import (
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
)

func writeRoot(t testing.TB, files map[string]string) string {
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	return root
}

// version1 and version2 have the same cgroup /a.
var (
	version1 = map[string]string{
		"sys/fs/cgroup/cpuacct/a/cpuacct.usage":                           "3000000000\n",
		"sys/fs/cgroup/cpuacct/a/cpuacct.stat":                            "user 200\nsystem 100\n",
		"sys/fs/cgroup/cpu/a/cpu.cfs_quota_us":                            "50000\n",
		"sys/fs/cgroup/cpu/a/cpu.cfs_period_us":                           "100000\n",
		"sys/fs/cgroup/cpu/a/cpu.stat":                                    "nr_periods 9\nnr_throttled 4\nthrottled_time 2000000\n",
		"sys/fs/cgroup/memory/a/memory.usage_in_bytes":                    "1000\n",
		"sys/fs/cgroup/memory/a/memory.max_usage_in_bytes":                "1500\n",
		"sys/fs/cgroup/memory/a/memory.limit_in_bytes":                    "9223372036854771712\n",
		"sys/fs/cgroup/memory/a/memory.oom_control":                       "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
		"sys/fs/cgroup/memory/a/memory.stat":                              "cache 1\nrss 1\npgfault 1\ninactive_file 1\ntotal_cache 400\ntotal_rss 600\ntotal_rss_huge 1\ntotal_mapped_file 50\ntotal_swap 7\ntotal_pgfault 11\ntotal_pgmajfault 12\ntotal_inactive_file 300\n",
		"sys/fs/cgroup/memory/a/cgroup.procs":                             "7\n8\n",
		"sys/fs/cgroup/pids/a/pids.current":                               "5\n",
		"sys/fs/cgroup/pids/a/pids.max":                                   "50\n",
		"sys/fs/cgroup/blkio/a/blkio.throttle.io_serviced_recursive":      "7:0 Read 0\n8:0 Read 1\n8:0 Write 2\n8:0 Total 3\nTotal 3\n",
		"sys/fs/cgroup/blkio/a/blkio.throttle.io_service_bytes_recursive": "7:0 Read 0\n8:0 Read 10\n8:0 Write 20\nTotal 30\n",
	}

	version2 = map[string]string{
		"sys/fs/cgroup/cgroup.controllers":    "cpu io memory pids\n",
		"sys/fs/cgroup/a/cpu.stat":            "usage_usec 3000000\nuser_usec 2000000\nsystem_usec 1000000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 2000\n",
		"sys/fs/cgroup/a/cpu.max":             "50000 100000\n",
		"sys/fs/cgroup/a/memory.current":      "1000\n",
		"sys/fs/cgroup/a/memory.peak":         "1500\n",
		"sys/fs/cgroup/a/memory.max":          "max\n",
		"sys/fs/cgroup/a/memory.swap.current": "7\n",
		"sys/fs/cgroup/a/memory.events":       "oom 3\noom_kill 2\noom_group_kill 0\n",
		"sys/fs/cgroup/a/memory.stat":         "anon 600\nfile 400\nfile_mapped 50\nanon_thp 1\ninactive_file 300\npgfault 11\npgmajfault 12\n",
		"sys/fs/cgroup/a/cgroup.procs":        "7\n8\n",
		"sys/fs/cgroup/a/pids.current":        "5\n",
		"sys/fs/cgroup/a/pids.max":            "50\n",
		"sys/fs/cgroup/a/io.stat":             "7:0 \n8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n",

		"proc/stat":    "cpu  100 20 30 5000 40 5 5 0 0 0\nbtime 1700000000\n",
		"proc/meminfo": "MemTotal:   1000 kB\nMemFree:   400 kB\nBuffers: 10 kB\nCached: 190 kB\nInactive(file):   100 kB\nAnonPages: 300 kB\n",
	}
)

func TestBothVersionsGiveTheSameFigures(t *testing.T) {
	want := nodestats.Figures{
		Cgroup: "/a",
		CPU:    &nodestats.CPU{Total: 3 * time.Second, User: 2 * time.Second, System: time.Second},
		Memory: &nodestats.Memory{
			Usage: 1000, WorkingSet: 700, RSS: 600, Cache: 400, MappedFile: 50, Swap: 7, Peak: 1500,
			PageFaults: 11, MajorPageFaults: 12, OOMKills: 2,
		},
		Limits:     &nodestats.Limits{CPUQuota: 50 * time.Millisecond, CPUPeriod: 100 * time.Millisecond, Threads: 50},
		Throttling: &nodestats.Throttling{Periods: 9, ThrottledPeriods: 4, Time: 2 * time.Millisecond},
		Tasks:      &nodestats.Tasks{Processes: 2, Threads: 5},
		IO:         []nodestats.BlockIO{{Device: "8:0", Reads: 1, Writes: 2, ReadBytes: 10, WriteBytes: 20}},
	}

	for version, files := range []map[string]string{version1, version2} {
		r := NewReader(writeRoot(t, files))
		if got := r.ReadContainer("/a", nodestats.All); !reflect.DeepEqual(got, want) {
			t.Errorf("version %d: %+v %+v %+v %+v %+v %+v", version+1, got.CPU, got.Memory, got.Limits, got.Throttling,
				got.Tasks, got.IO)
		}
		if got := r.ReadContainer("/gone", nodestats.All); !reflect.DeepEqual(got, nodestats.Figures{}) {
			t.Errorf("version %d: a cgroup that is gone has %+v", version+1, got)
		}
	}
}

func TestTrueRootOfVersion2IsReadFromProc(t *testing.T) {
	m := NewReader(writeRoot(t, version2)).ReadMachine("", nodestats.Use)
	if m.CPU.Total != 1600*time.Millisecond || m.Memory.WorkingSet != 400<<10 || m.Memory.Cache != 200<<10 ||
		m.MemoryBytes != 1000<<10 || m.Booted.Unix() != 1700000000 {
		t.Errorf("%+v %+v %+v", m, m.CPU, m.Memory)
	}
}

func TestLimitAboveThePodsIsTheMachinesSize(t *testing.T) {
	for _, c := range []struct {
		version          map[string]string
		file, limit      string
		size, workingSet int64
	}{
		{version1, "memory/a/memory.limit_in_bytes", "4096", 4096, 700},
		{version2, "a/memory.max", "4096", 4096, 700},
		{version2, "memory.max", "800000", 800000, 400 << 10}, // the machine is a container
		{version2, "a/memory.max", "2000000", 1000 << 10, 400 << 10},
		{version2, "other/memory.max", "4096", 1000 << 10, 400 << 10},
	} {
		files := maps.Clone(c.version)
		files["proc/stat"], files["proc/meminfo"] = version2["proc/stat"], version2["proc/meminfo"]
		files["sys/fs/cgroup/"+c.file] = c.limit

		m := NewReader(writeRoot(t, files)).ReadMachine("/a/missing", nodestats.Use)
		if m.MemoryBytes != c.size || m.Memory.WorkingSet != c.workingSet {
			t.Errorf("with %s in %s, the machine uses %d of %d", c.limit, c.file, m.Memory.WorkingSet, m.MemoryBytes)
		}
	}
}

func TestThisMachineIsMeasured(t *testing.T) {
	m := NewReader("").ReadMachine("", nodestats.All)
	if m.CPU.Total <= 0 || m.Memory.WorkingSet <= 0 || m.Memory.WorkingSet > m.MemoryBytes || m.Tasks.Threads <= 0 {
		t.Errorf("%+v %+v %+v", m.CPU, m.Memory, m.Tasks)
	}
	if disk := new(Disk).Measure(t.Context(), t.TempDir()); disk == nil || disk.Capacity < disk.Available {
		t.Errorf("the disk has %+v", disk)
	}
}

func TestDiskThatHangsIsAwaitedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan struct{})
		d := Disk{stat: func(string) *nodestats.Filesystem { <-answers; return new(nodestats.Filesystem) }}

		began := time.Now()
		for range 3 {
			if d.Measure(t.Context(), "") != nil || time.Since(began) != diskPatience {
				t.Error("a summary has waited until", time.Since(began))
			}
		}

		close(answers)
		synctest.Wait()
		if d.Measure(t.Context(), "") == nil {
			t.Error("the disk is not measured again")
		}
	})
}

func TestInterfaces(t *testing.T) {
	got := ParseInterfaces([]byte("Inter-|   Receive\n face |bytes\n  eth0:1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n"))
	want := []nodestats.Interface{{
		Name:     "eth0",
		Received: nodestats.Traffic{Bytes: 1, Packets: 2, Errors: 3, Dropped: 4},
		Sent:     nodestats.Traffic{Bytes: 5, Packets: 6, Errors: 7, Dropped: 8},
	}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v", got)
	}
}

func FuzzParsers(f *testing.F) {
	for _, files := range []map[string]string{version1, version2} {
		for _, text := range files {
			f.Add([]byte(text))
		}
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		if n := numberIn(text); n < 0 {
			t.Error("the number is", n)
		}

		counts := blockCounts{Reader: &Reader{root: os.DevNull, devices: map[string]string{}}}
		counts.addV1(text, true)
		counts.addV2(text)
		parseMachineCPU(text)
		parseMachineMemory(text)
		ParseInterfaces(text)
	})
}
