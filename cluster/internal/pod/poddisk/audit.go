package poddisk

import (
	"cmp"
	"context"
	"slices"
)

// audit is the state of a second and costlier count, which alone can find a pod over a limit. The first count adds up
// the blocks of each file that it meets, which can be more than the pod has had at any moment.
type audit struct {
	began       int64 // by readFileClock
	shared      spanSet
	descriptors map[fileID]int // of this process; nil until they are needed

	// These describe the file system that is being read.
	device uint64
	system uint32
}

func newAuditCounter() *Counter {
	c := NewCounter()
	c.audit = &audit{began: readFileClock()}
	return c
}

// countFiles returns an audit in place of a count that is over a limit.
func (a *Account) countFiles(ctx context.Context, c *Counter) *Count {
	count := a.countParts(ctx, c)
	if _, excess := a.judge(count); excess == nil {
		return count
	}
	return a.countParts(ctx, newAuditCounter())
}

// covers reports whether a time of a file lies within the audit. A later one is from before a step of the clock.
func (a *audit) covers(stamp int64) bool { return stamp > a.began && stamp <= readFileClock() }

// takeAudited is take for a file that has not been counted, and is no directory.
func (c *Counter) takeAudited(f file, isTop bool) Amount {
	if c.audit.covers(f.born) { // it may replace one that has been counted and deleted
		return Amount{}
	}

	// Half of the memory is kept for the files that matter most.
	isRemembered := isTop || len(c.seen) < maxRemembered/2 || f.mayRecur() && len(c.seen) < maxRemembered
	if isRemembered {
		c.seen[f.id] = struct{}{}
		return Amount{Bytes: c.audit.measure(f), Inodes: 1}
	}

	if !f.mayRecur() && c.audit.covers(f.changed) { // it may have been counted under another name
		return Amount{}
	}

	return Amount{Bytes: c.audit.measure(f) / max(f.names, 1), Inodes: 1}
}

// region is a disk, or the data of one compressed extent on it.
type region struct {
	device       uint64
	compressedAt int64
}

// span is the bytes of a region from start up to end.
type span struct{ start, end int64 }

// spanSet remembers at most maxRemembered spans. The zero value is empty.
type spanSet struct {
	byRegion map[region][]span // sorted, with gaps between them
	count    int
}

// add returns how many bytes of a span the set did not have.
func (s *spanSet) add(r region, added span) (fresh int64) {
	spans := s.byRegion[r]
	first, _ := slices.BinarySearchFunc(spans, added.start, func(known span, start int64) int {
		return cmp.Compare(known.end, start)
	})

	fresh = added.end - added.start
	merged, next := added, first
	for ; next < len(spans) && spans[next].start <= added.end; next++ {
		known := spans[next]
		fresh -= min(known.end, added.end) - max(known.start, added.start)
		merged = span{min(merged.start, known.start), max(merged.end, known.end)}
	}

	if next == first && s.count >= maxRemembered {
		return fresh
	}
	if s.byRegion == nil {
		s.byRegion = map[region][]span{}
	}

	s.byRegion[r] = slices.Replace(spans, first, next, merged)
	s.count += 1 - (next - first)
	return fresh
}
