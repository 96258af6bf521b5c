// Package wallclock bounds the time of day by the clocks of a quorum, so that a minority of wrong clocks cannot make a
// key expire early. It reads no clock itself.
package wallclock

import (
	"bytes"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// maxReading leaves room to add any time.Duration.
const maxReading = mvcc.MaxTime / 2

// Bounds is an interval that contains the time of day at one instant.
type Bounds struct{ Earliest, Latest mvcc.Time }

// Of returns the bounds by a single clock.
func Of(t time.Time) Bounds {
	micros := min(mvcc.Time(max(t.UnixMicro(), 1)), maxReading)
	if t.Nanosecond()%1000 != 0 {
		return Bounds{micros, micros + 1}
	}
	return Bounds{micros, micros}
}

// ToTime converts an expiry. Never becomes the zero time.Time.
func ToTime(t mvcc.Time) time.Time {
	if t == 0 {
		return time.Time{}
	}
	return time.UnixMicro(int64(t))
}

// FromTime reverses ToTime.
func FromTime(t time.Time) mvcc.Time {
	if t.IsZero() {
		return 0
	}
	return mvcc.Time(t.UnixMicro())
}

// Add returns t + d, rounded up. d must not be negative.
func Add(t mvcc.Time, d time.Duration) mvcc.Time { return t + (mvcc.Time(d)+999)/1000 }

// Until returns the time from now to t, between 0 and limit.
func Until(now, t mvcc.Time, limit time.Duration) time.Duration {
	micros := min(max(t, now)-now, mvcc.Time(limit/time.Microsecond))
	return time.Duration(micros) * time.Microsecond
}

// Reading has bounds that held at some instant between a request and its response.
type Reading struct {
	Bounds
	Sent, Received time.Time // by the monotonic clock
}

// At returns the bounds at an instant that is not before Received.
func (r Reading) At(now time.Time) Bounds {
	return Bounds{
		Earliest: r.Earliest + mvcc.Time(now.Sub(r.Received)/time.Microsecond),
		Latest:   Add(r.Latest, now.Sub(r.Sent)),
	}
}

// Uncertainty returns the distance between the bounds that At returns, up to an hour.
func (r Reading) Uncertainty() time.Duration {
	b := r.At(r.Received)
	return Until(b.Earliest, b.Latest, time.Hour)
}

// EncodeResponse encodes the current bounds for a request that arrived the time held ago.
func EncodeResponse(b Bounds, held time.Duration) []byte {
	out := codec.AppendUint(nil, uint64(b.Earliest))
	out = codec.AppendUint(out, uint64(b.Latest))
	return codec.AppendUint(out, uint64(held))
}

// DecodeResponse reverses EncodeResponse. Only the time on the network adds to the reading's uncertainty.
func DecodeResponse(response []byte, sent, received time.Time) (Reading, error) {
	d := codec.Decoder{B: response}
	b := Bounds{mvcc.Time(d.Uint()), mvcc.Time(d.Uint())}
	held := time.Duration(min(d.Uint(), uint64(received.Sub(sent))))
	if b.Earliest > b.Latest || b.Latest > maxReading {
		d.Fail()
	}
	return Reading{b, sent.Add(held), received}, d.End()
}

// disputedMark begins no response of EncodeResponse, since no bound is 0.
const disputedMark = 0

// MarkDisputed adds to a response that the clocks disagree.
func MarkDisputed(response []byte) []byte { return append([]byte{disputedMark}, response...) }

// CutDisputed reverses MarkDisputed, and reports whether the response had the mark.
func CutDisputed(response []byte) ([]byte, bool) {
	return bytes.CutPrefix(response, []byte{disputedMark})
}
