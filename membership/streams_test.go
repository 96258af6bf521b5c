package membership

import (
	"io"
	"net"
	"testing"
	"time"
)

// A set that is full of idle, unverified streams still accepts new ones, and never evicts a verified stream for them.
func TestStreamSetEvictsUnverified(t *testing.T) {
	s := newStreamSet(3, &trafficCounters{})
	closed := func(c *trackedStream) bool { return c.SetDeadline(time.Time{}) != nil }
	open := func() *trackedStream {
		a, b := net.Pipe()
		t.Cleanup(func() { a.Close(); b.Close() }) //nolint:errcheck // test cleanup
		return s.trackStream(a, true)
	}

	first, second, third := open(), open(), open()
	first.markVerified()

	fourth := open()
	if fourth == nil || closed(first) || !closed(second) || closed(third) {
		t.Fatal("the oldest that has proven nothing should have made room")
	}

	third.markVerified()
	fourth.markVerified()
	if open() != nil {
		t.Error("a fourth stream beside three that belong here")
	}

	if err := first.Close(); err != nil {
		t.Error(err)
	}

	if open() == nil {
		t.Error("there is room again")
	}

	s.closeStreams()
	if !closed(third) || open() != nil {
		t.Error("streams outlive Close")
	}
}

func TestStreamSendsNothingAfterAFailedWrite(t *testing.T) {
	near, far := net.Pipe()
	stream := newStreamSet(1, &trafficCounters{}).trackStream(near, false)
	go func() {
		defer stream.Close()

		_ = stream.SetDeadline(time.Unix(1, 0))
		_, _ = stream.Write([]byte("record"))
		_ = stream.SetDeadline(time.Time{})
		_, _ = stream.Write([]byte("alert"))
	}()

	if got, err := io.ReadAll(far); len(got) > 0 || err != nil {
		t.Errorf("the peer reads %q, %v", got, err)
	}
}
