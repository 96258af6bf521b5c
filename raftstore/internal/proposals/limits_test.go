package proposals

import (
	"bytes"
	"slices"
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

// nextGroupOf takes a single group, also if its burst would have more.
func nextGroupOf(q *Queue, now time.Time, remoteLeader bool) (seq uint64, group []byte, ok bool) {
	seq, entry, ok := q.nextGroup(now, remoteLeader)
	if !ok {
		return 0, nil, false
	}
	return seq, entry[entryHeaderBytes:], true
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
		_, g, ok := nextGroupOf(o, now, false)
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

	if _, _, ok := nextGroupOf(o, now, false); ok {
		t.Fatalf("%d groups are under way", maxInFlight+1)
	}

	// 201 KiB and the 60 KiB are more than one group; the two of 1 MiB go alone. All leave in one burst.
	applied(1)
	burst := o.NextBurst(now, false)
	wantSizes := []int{100 + 201<<10, 60 << 10, 1 << 20, 1 << 20, 10 + 255<<10, 256 << 10, 256 << 10, 233 << 10}
	if len(burst) != len(wantSizes) {
		t.Fatalf("the burst has %d groups, want %d", len(burst), len(wantSizes))
	}
	for i, want := range wantSizes {
		if size := len(burst[i].Bytes); size < want || size > want+32 {
			t.Fatalf("group %d has %d bytes, want %d", i, size, want)
		}
	}

	addOpOfSize(t, o, 100)
	if len(o.NextBurst(now, false)) > 0 {
		t.Fatal("too many bursts are under way")
	}

	o.StopGatheringBehind(burst[len(burst)-1].Seq)
	if len(o.NextBurst(now, false)) != 1 {
		t.Fatal("a call waits behind a burst that the leader gathers")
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
			if _, _, ok := nextGroupOf(o, time.Now(), true); !ok {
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

// An entry takes as many groups as fit, in order, and none is lost.
func TestEntry(t *testing.T) {
	var groups []Group
	var want []byte
	for i, size := range []int{10, 1000, 200 << 10, 60 << 10, 1 << 20, 5, 6} {
		entry := append(newEntry(size), bytes.Repeat([]byte{byte(i)}, size)...)
		group := Group{Bytes: entry[entryHeaderBytes:]}
		if i%2 == 0 { // of this node
			group.entry = entry
		}
		groups, want = append(groups, group), append(want, group.Bytes...)
	}

	var got []byte
	var sizes []int
	header := mvcc.AppendEntry(nil, mvcc.ExpiryVersion-1)
	for _, entry := range BuildEntries(mvcc.ExpiryVersion-1, groups) {
		body, hasVersion := bytes.CutPrefix(entry, header)
		if !hasVersion {
			t.Errorf("an entry begins with %x", entry[:len(header)])
		}
		got, sizes = append(got, body...), append(sizes, len(body))
	}

	if !bytes.Equal(got, want) || !slices.Equal(sizes, []int{1010 + 200<<10, 60 << 10, 1 << 20, 11}) {
		t.Errorf("%d bytes in entries of %d", len(got), sizes)
	}
}
