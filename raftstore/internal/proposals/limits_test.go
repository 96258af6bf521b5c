package proposals

import (
	"bytes"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// addOpOfSize adds a call of size bytes, including its length prefix.
func addOpOfSize(t *testing.T, o *Queue, size int) *Call {
	t.Helper()
	body := make([]byte, size)
	for len(codec.AppendString(nil, body)) > size {
		body = body[1:]
	}

	c := NewCall(codec.AppendString(nil, body))
	if err := o.Add(c); err != nil {
		t.Fatal(err)
	}

	return c
}

// The first two calls are sent at once. Later calls accumulate until a group completes. Only a single large call may
// exceed the size limit.
func TestGroupLimits(t *testing.T) {
	o := NewQueue()
	openSession(t, o)
	now := time.Now()

	var sent [][]byte // groups
	applied := func(seq int) {
		err := mvcc.DecodeEntry(append(mvcc.AppendEntry(nil, mvcc.EntryVersion), sent[seq-1]...), mvcc.EntryVersion,
			func(g mvcc.Group) error {
				o.Applied(1, uint64(seq), g.Ops, make([]mvcc.Outcome, len(g.Ops)))
				return nil
			})
		if err != nil {
			t.Fatal(err)
		}
	}

	for n := range maxInFlight {
		addOpOfSize(t, o, 100)
		_, g, ok := o.NextGroup(now, false)
		sent = append(sent, g)
		if !ok || len(g) > 150 {
			t.Fatalf("call %d is not handed over by itself: %v, %d bytes", n, ok, len(g))
		}
	}

	sizes := []int{100, 1 << 10, 200 << 10, 60 << 10, 1 << 20, 1 << 20, 10}
	for _, s := range sizes {
		addOpOfSize(t, o, s)
	}

	for range 1000 {
		addOpOfSize(t, o, 1<<10)
	}

	if _, _, ok := o.NextGroup(now, false); ok {
		t.Fatalf("%d groups are under way", maxInFlight+1)
	}

	// 201 KiB and the 60 KiB are more than one group; the two of 1 MiB go alone.
	for i, want := range []int{100 + 201<<10, 60 << 10, 1 << 20, 1 << 20, 10 + 255<<10, 256 << 10, 256 << 10} {
		applied(i + 1)
		_, g, ok := o.NextGroup(now, false)
		sent = append(sent, g)
		if !ok || len(g) < want || len(g) > want+32 {
			t.Fatalf("group %d has %d bytes, want %d", i, len(g), want)
		}
		if _, _, ok := o.NextGroup(now, false); ok {
			t.Fatal("too many groups are under way")
		}
	}
}

// A follower may have a third group in flight while the first two have few calls.
func TestGroupLimitsWithRemoteLeader(t *testing.T) {
	for _, calls := range []int{1, extraGroupMaxCalls/2 - 1, extraGroupMaxCalls / 2} {
		o := NewQueue()
		openSession(t, o)

		n := 0
		for {
			for range calls {
				addOpOfSize(t, o, 10)
			}
			if _, _, ok := o.NextGroup(time.Now(), true); !ok {
				break
			}
			n++
		}

		want := maxInFlight + 1
		if calls == extraGroupMaxCalls/2 {
			want = maxInFlight
		}
		if n != want {
			t.Errorf("%d groups of %d calls are under way, want %d", n, calls, want)
		}
	}
}

func highestVersion() uint16 { return mvcc.EntryVersion }

// A group that was queued after a raise of the version is never in an entry of the version before.
func TestEntryHasTheVersionOfItsLastGroup(t *testing.T) {
	putWithTTL := mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: "a", Expiry: 1}}})
	late := append(mvcc.AppendGroup(nil, 1, 2, 1), putWithTTL...)
	more := make(chan []byte, 1)

	// The raise is applied, and the late group is queued, just after the version has been read.
	raiseAfterReading := func() uint16 {
		more <- late
		return mvcc.ExpiryVersion - 1
	}

	entry, next := BuildEntry(raiseAfterReading, mvcc.AppendGroup(nil, 1, 1, 0), more)
	if bytes.Contains(entry, late) || next != nil || len(more) != 1 {
		t.Errorf("the entry %x has taken the group that needs a higher version", entry)
	}
	if !bytes.HasPrefix(entry, mvcc.AppendEntry(nil, mvcc.ExpiryVersion-1)) {
		t.Errorf("the entry %x lacks the version that was read", entry)
	}
}

// An entry takes as many queued groups as fit, in order, and none is lost.
func TestEntry(t *testing.T) {
	more := make(chan []byte, 100)
	var want []byte
	send := func(size int) {
		g := bytes.Repeat([]byte{byte(len(want))}, size)
		want = append(want, g...)
		more <- g
	}

	send(10)
	if e, next := BuildEntry(highestVersion, <-more, more); next != nil || !bytes.Equal(e[2:], want) {
		t.Errorf("a group alone: %d bytes", len(e))
	}

	want = nil
	for _, size := range []int{10, 1000, 200 << 10, 60 << 10, 1 << 20, 5, 6} {
		send(size)
	}

	var got []byte
	var sizes []int
	for next := <-more; next != nil; {
		var e []byte
		e, next = BuildEntry(highestVersion, next, more)
		sizes = append(sizes, len(e)-2)
		if len(e) > MaxGroupBytes && len(e) != 2+1<<20 {
			t.Errorf("an entry of %d bytes", len(e))
		}
		got = append(got, e[2:]...)
	}

	if !bytes.Equal(got, want) || len(sizes) != 4 {
		t.Errorf("%d bytes of %d in entries of %d", len(got), len(want), sizes)
	}
}
