package cgroup

import (
	"os"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
)

// A LimitMark is a moment in the life of a cgroup. The zero value is the cgroup's creation.
type LimitMark struct{ hits int64 }

// Some kernels, such as Linux 6.18, leave memory.memsw.failcnt of version 1 at 0. The kernel checks that limit first,
// so memory.failcnt does not grow either. Only this peak of memory and swap then shows that the limit was reached.
const peakFile = "memory.memsw.max_usage_in_bytes"

// MarkLimit returns the present moment, for HasHitLimit. Where only the peak shows a hit, it also moves all earlier
// marks to this moment.
func (p Path) MarkLimit() LimitMark {
	if !Unified() {
		forgetPeak(p.in("memory"))
	}
	return LimitMark{hits: p.countLimitHits()}
}

func forgetPeak(dir cgroupfs.Dir) {
	_ = dir.Write(peakFile, "0") // without the accounting of swap, there is no such file
}

// HasHitLimit reports whether the cgroup has run into its own limit of memory since the mark, and not into that of a
// parent or of the machine. On version 1 that includes the times when the kernel could make room by dropping cached
// files.
func (p Path) HasHitLimit(since LimitMark) bool {
	return p.countLimitHits() > since.hits || p.hasPeakedAtLimit()
}

func (p Path) countLimitHits() int64 {
	dir := p.in("memory")
	if Unified() {
		return dir.Sum("memory.events.local", "oom")
	}
	return dir.Sum("memory.failcnt") + dir.Sum("memory.memsw.failcnt")
}

func (p Path) hasPeakedAtLimit() bool {
	// The peak leaves out the allocation that failed. The kernel kills for none that is larger than this.
	largestAllocation := 8 * int64(os.Getpagesize())

	dir := p.in("memory")
	limit := dir.Sum("memory.memsw.limit_in_bytes")
	return limit > 0 && dir.Sum(peakFile) > limit-largestAllocation
}
