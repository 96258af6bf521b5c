package memnet

import (
	"cmp"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"time"
)

// link is one direction between two hosts.
type link struct {
	from, to *Host
	override *Link // nil: the network's
	cut      bool

	key               uint64 // seeds the link's random numbers
	packets, segments uint64 // drawn so far
	lastArrival       time.Duration
}

func (n *Net) linkBetween(from, to *Host) *link {
	l := n.links[[2]*Host{from, to}]
	if l == nil {
		f := fnv.New64a()
		_, _ = io.WriteString(f, from.name+"\x00"+to.name)
		l = &link{from: from, to: to, key: f.Sum64()}
		n.links[[2]*Host{from, to}] = l
	}
	return l
}

// isSevered reports whether traffic in flight on the link is lost.
func (l *link) isSevered() bool {
	n := l.from.net
	return l.cut || l.to.down || l.from != l.to && n.group != nil && !shareGroup(n.group[l.from], n.group[l.to])
}

// isOpen reports whether the link carries traffic now.
func (l *link) isOpen() bool {
	return !l.isSevered() && !l.from.down && !l.from.paused && !l.to.paused
}

func shareGroup(a, b []int) bool {
	if len(a) == 0 && len(b) == 0 {
		return true
	}

	for _, x := range a {
		for _, y := range b {
			if x == y {
				return true
			}
		}
	}

	return false
}

func (l *link) quality() Link {
	q := l.from.net.quality
	switch {
	case l.from == l.to:
		return Link{}
	case l.override != nil:
		q = *l.override
	}

	q.Jitter = max(cmp.Or(q.Jitter, q.Latency/100), 0)
	return q
}

// newRand returns the random source for the nth packet (kind 0) or segment (kind 1) of the link.
func (l *link) newRand(kind, nth uint64) *rand.Rand {
	return rand.New(rand.NewPCG(l.from.net.cfg.Seed^l.key, nth<<1|kind))
}

// drawSegmentDelay rolls the time that the next segment of a stream takes.
func (l *link) drawSegmentDelay() time.Duration {
	q := l.quality()
	l.segments++
	if q.Jitter <= 0 && q.Loss <= 0 {
		return q.Latency
	}

	r := l.newRand(1, l.segments)
	d := q.Latency + drawJitter(r, q.Jitter)
	for again := rto; r.Float64() < q.Loss && d < time.Minute; again = min(2*again, maxRTO) {
		l.from.net.stats.Retransmits++
		d += again
	}

	return d
}

// drawHandshakeLoss rolls whether a segment that begins a connection is lost, and else the time it takes.
func (l *link) drawHandshakeLoss() (bool, time.Duration) {
	q := l.quality()
	l.segments++
	r := l.newRand(1, l.segments)
	d := q.Latency + drawJitter(r, q.Jitter)
	if r.Float64() < q.Loss {
		l.from.net.stats.Retransmits++
		return true, 0
	}
	return false, d
}

// drawPacketArrivals rolls when the next packet arrives: never, once or twice.
func (l *link) drawPacketArrivals(now time.Duration) (at [2]time.Duration, times int) {
	q := l.quality()
	l.packets++
	if q == (Link{}) {
		return [2]time.Duration{now}, 1
	}

	r := l.newRand(0, l.packets)
	lost, twice, late := r.Float64() < q.Loss, r.Float64() < q.Duplicate, r.Float64() < q.Reorder
	d := now + q.Latency + drawJitter(r, q.Jitter)
	again := drawJitter(r, q.Latency+q.Jitter+time.Millisecond)
	behind := drawJitter(r, 2*(q.Latency+q.Jitter)+10*time.Millisecond)
	if lost {
		return at, 0
	}

	if late {
		d += behind
	} else {
		d = max(d, l.lastArrival)
		l.lastArrival = d
	}

	if twice {
		return [2]time.Duration{d, d + again}, 2
	}

	return [2]time.Duration{d}, 1
}

func drawJitter(r *rand.Rand, most time.Duration) time.Duration {
	if most <= 0 {
		return 0
	}
	return time.Duration(r.Int64N(int64(most) + 1))
}
