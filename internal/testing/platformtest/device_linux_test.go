package platformtest

import (
	"crypto/rand"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

var limitsMemory = flag.Bool("device", false, "run replicas in cgroups with the memory of a small device")

// The device, and the settings that docs/parts/raftstore.md gives for it.
const (
	deviceMemory        = 64_000_000
	deviceQuota         = 8 << 20
	deviceHistoryBytes  = 1 << 20
	deviceSnapshotBytes = 4 << 20
	deviceGoMemoryLimit = "24MiB"
)

// Together the two loads keep the store close to its quota.
var (
	smallValues = Load{Prefix: "small/", Writers: 32, Puts: 50_000, Keys: 4500, ValueBytes: 1000}
	largeValues = Load{Prefix: "large/", Writers: 4, Puts: 1000, Keys: 16, ValueBytes: 64 << 10}
)

func TestReplicasFitASmallDevice(t *testing.T) {
	if !*limitsMemory {
		t.Skip("it runs in the suite platforms")
	}
	need.Root(t)
	t.Setenv("GOMEMLIMIT", deviceGoMemoryLimit)
	t.Setenv("GOGC", "100")

	cgroups := []cgroupfs.Dir{newDevice(t), newDevice(t), newDevice(t)}
	nodes := newProcesses(t, len(cgroups))
	devices := map[*process]cgroupfs.Dir{}
	for i, p := range nodes {
		s := &p.settings
		s.Quota, s.HistoryBytes, s.SnapshotBytes = deviceQuota, deviceHistoryBytes, deviceSnapshotBytes
		devices[p] = cgroups[i]
		reportPeaks(p, devices[p])
		startOnDevice(p, devices[p])
	}

	write := func(p *process) {
		check(t, p.client.Call("Node.Write", smallValues, new(None)))
		check(t, p.client.Call("Node.Write", largeValues, new(None)))
	}

	t.Log("sustained writes")
	leader := waitForLeader(t, nodes)
	write(leader)
	if stats := leader.stats(); stats.Snapshots == 0 || stats.Size < deviceQuota*3/4 {
		t.Fatalf("the load is too small: %d snapshots, %d bytes", stats.Snapshots, stats.Size)
	}

	t.Log("a follower restarts, and catches up by a snapshot while it holds its old state and the writes go on")
	leader = waitForLeader(t, nodes)
	follower := nodes[(slices.Index(nodes, leader)+1)%len(nodes)]
	waitForSnapshot(t, follower)
	follower.kill()
	write(leader)
	startOnDevice(follower, devices[follower])
	write(leader)
	checkSameData(t, nodes)
	if restored := follower.stats().Restored; restored < 2 {
		t.Errorf("the follower has loaded %d snapshots, want its own and the leader's", restored)
	}

	t.Log("all replicas restart")
	for _, p := range nodes {
		p.kill()
	}
	for _, p := range nodes {
		startOnDevice(p, devices[p])
	}
	waitForLeader(t, nodes)
	write(follower)
	checkSameData(t, nodes)
}

// newDevice makes a cgroup with the device's memory and no swap, for the duration of the test.
func newDevice(t *testing.T) cgroupfs.Dir {
	limit := strconv.Itoa(deviceMemory)
	parent := cgroupfs.Dir(cgroupfs.Root) // in version 2, the test's own has processes, and so no controllers to give
	limitFile, swapFile, swapLimit := "memory.max", "memory.swap.max", "0"
	if !parent.IsV2() {
		parent = ownMemoryCgroupV1(t)
		limitFile, swapFile, swapLimit = "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", limit
	}

	device := parent.Child("clusterparts-device-" + rand.Text()[:8])
	if err := os.Mkdir(string(device), 0o755); err != nil {
		need.Missing(t, "the right to make a cgroup: %v", err)
	}
	t.Cleanup(func() {
		if device.WasOOMKilled() {
			t.Errorf("the kernel has killed the replica in %s for lack of memory", device)
		}
		eventually(t, device.Destroy)
	})

	if !device.Has(limitFile) {
		need.Missing(t, "the memory controller in %s", parent)
	}
	check(t, device.Write(limitFile, limit))

	var system unix.Sysinfo_t
	check(t, unix.Sysinfo(&system))
	if err := device.Write(swapFile, swapLimit); err != nil && system.Totalswap > 0 {
		need.Missing(t, "a limit of swap for cgroups: %v", err)
	}

	return device
}

func ownMemoryCgroupV1(t *testing.T) cgroupfs.Dir {
	text, err := os.ReadFile("/proc/self/cgroup")
	check(t, err)

	_, rest, _ := strings.Cut(string(text), ":memory:")
	path, _, _ := strings.Cut(rest, "\n")
	return cgroupfs.Dir(cgroupfs.Root).Child("memory").Child(path)
}

// startOnDevice runs a copy of the test binary that was made within the cgroup, so that the program's pages count too.
func startOnDevice(p *process, device cgroupfs.Dir) {
	self, err := os.Executable()
	check(p.t, err)

	const script = `echo $$ >"$1/cgroup.procs" && cp "$2" "$3" && exec "$3"`
	p.start("sh", "-c", script, "sh", string(device), self, filepath.Join(p.settings.Dir, "program"))
}

// reportPeaks samples the replica's use of memory and disk until the test ends. The kernel's own peak would include the
// page cache, which fills any limit.
func reportPeaks(p *process, device cgroupfs.Dir) {
	var memory, disk int64
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for p.t.Context().Err() == nil {
			memory = max(memory, device.Sum("memory.stat", "anon", "rss")) // versions 2 and 1
			disk = max(disk, sizeOfFiles(filepath.Join(p.settings.Dir, "store")))
			time.Sleep(20 * time.Millisecond)
		}
	})

	p.t.Cleanup(func() {
		sampler.Wait()
		p.t.Logf("%s took up to %d MB of anonymous memory and %d MB of disk", p.settings.Name, memory/1e6, disk/1e6)
	})
}

// sizeOfFiles leaves out the files that disappear meanwhile.
func sizeOfFiles(dir string) (size int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}
