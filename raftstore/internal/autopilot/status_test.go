package autopilot

import (
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// TestGolden pins the encoding of announcements.
func TestGolden(t *testing.T) {
	a, b := datadir.NodeID("a#0123456789abcdef"), datadir.NodeID("b#fedcba9876543210")
	c := PeerStatus{
		ID:              a,
		Addr:            "10.0.0.1:7000",
		Cluster:         datadir.ClusterID{9},
		Expect:          3,
		Voters:          5,
		MaxEntryVersion: 2,
		Learner:         true,
		Degraded:        true,
		Applied:         1234,
		Zone:            "z",
		Gone:            []string{"x"},
		Vouched:         []string{"y"},
		Forgotten:       []datadir.NodeID{b},
	}

	d := &codec.Decoder{B: goldentest.Format(t, "testdata/contact.v1", c.Append(nil))}
	if got := DecodePeerStatus(d); d.End() != nil || !reflect.DeepEqual(got, c) {
		t.Errorf("%+v, %v", got, d.Err)
	}

	// Later versions may encode more fields, and earlier ones fewer.
	whole := &codec.Decoder{B: c.Append(nil)}
	body := whole.Blob()
	more := c
	more.NameTaken = true

	whole = &codec.Decoder{B: more.Append(nil)}
	if got := whole.Blob(); string(got) != string(body)+"\x01" {
		t.Errorf("with NameTaken: %q", got)
	}

	more.WantsVote, more.Seats, more.Boot = true, []Seat{{b, Joining}}, 7
	longest := string(body) + "\x01\x01\x01\x12" + string(b) + "\x03\x07"

	whole = &codec.Decoder{B: more.Append(nil)}
	if got := whole.Blob(); string(got) != longest {
		t.Errorf("with seats: %q", got)
	}

	more.YieldsVote = true

	whole = &codec.Decoder{B: more.Append(nil)}
	if got := whole.Blob(); string(got) != longest+"\x01\x00\x00" {
		t.Errorf("with the unused fields: %q", got)
	}

	longest += "\x01\x02\x09" // v0.7.0 fills those fields
	d = &codec.Decoder{B: codec.AppendString(nil, longest+"more")}
	if got := DecodePeerStatus(d); d.End() != nil || !reflect.DeepEqual(got, more) {
		t.Errorf("more: %+v, %v", got, d.Err)
	}

	more.ShutsDown = true

	d = &codec.Decoder{B: more.Append(nil)}
	if got := DecodePeerStatus(d); d.End() != nil || !got.ShutsDown || !got.YieldsVote {
		t.Errorf("at a shutdown: %+v, %v", got, d.Err)
	}

	less := c
	less.MaxEntryVersion = 1

	d = &codec.Decoder{B: codec.AppendString(nil, body[:len(body)-1])}
	if got := DecodePeerStatus(d); d.End() != nil || !reflect.DeepEqual(got, less) {
		t.Errorf("less: %+v, %v", got, d.Err)
	}
}

func FuzzPeerStatus(f *testing.F) {
	c := &PeerStatus{ID: "a#0123456789abcdef", Addr: "x:1", Expect: 3, Gone: []string{"b"}}
	f.Add(c.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		d := &codec.Decoder{B: b}
		c := DecodePeerStatus(d)
		if d.End() == nil && !c.ID.Valid() {
			t.Error(c)
		}
	})
}
