package exposition

import (
	"fmt"
	"math"
	"os"
	"syscall"
	"time"
)

// addProcessUse leaves out what cannot be read.
func (t *Text) addProcessUse() {
	var use syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &use) == nil {
		cpu := time.Duration(use.Utime.Nano() + use.Stime.Nano())
		t.Single("process_cpu_seconds_total", Counter, "Processor time of the process.", "", cpu.Seconds())
	}

	var mapped, resident float64
	statm, _ := os.ReadFile("/proc/self/statm")
	if _, err := fmt.Sscan(string(statm), &mapped, &resident); err == nil {
		page := float64(os.Getpagesize())
		t.Single("process_virtual_memory_bytes", Gauge, "Memory that the process has mapped.", "", mapped*page)
		t.Single("process_resident_memory_bytes", Gauge, "Resident memory of the process.", "", resident*page)
	}

	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil {
		t.Single("process_max_fds", Gauge, "Limit on the open descriptors.", "", float64(limit.Cur))
	}

	if open, isKnown := CountDescriptors("/proc/self/fd", math.MaxInt64); isKnown {
		t.Single("process_open_fds", Gauge, "Open descriptors.", "", float64(open))
	}
}

// CountDescriptors returns the number of entries in a directory such as /proc/PID/fd. A kernel that does not tell
// the number has to list them all, so there the count ends at maxListed.
func CountDescriptors(dir string, maxListed int64) (count int64, isKnown bool) {
	var info syscall.Stat_t
	if syscall.Stat(dir, &info) != nil {
		return 0, false
	}
	if info.Size > 0 { // since Linux 6.2, that is the number
		return info.Size, true
	}

	return countEntries(dir, maxListed)
}

func countEntries(dir string, limit int64) (count int64, isKnown bool) {
	f, err := os.Open(dir)
	if err != nil {
		return 0, false
	}
	defer f.Close()

	for count < limit {
		names, err := f.Readdirnames(int(min(limit-count, 1024)))
		count += int64(len(names))
		if err != nil {
			break
		}
	}

	return count, true
}
