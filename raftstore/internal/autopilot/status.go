package autopilot

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// PeerStatus is what a node announces about itself.
type PeerStatus struct {
	ID              datadir.NodeID
	Addr            string
	Cluster         datadir.ClusterID
	Expect          int
	Voters          int    // the largest number of voters that it wants
	MaxEntryVersion uint16 // the highest version of log entries that it supports
	Learner         bool
	Degraded        bool   // its discovery source is unhealthy
	NameTaken       bool   // it has run beside an earlier node with its name; implies Learner
	WantsVote       bool   // it asks to be promoted as soon as it has caught up
	YieldsVote      bool   // it is about to stop, and asks to be demoted
	ShutsDown       bool   // it is about to close, with or without its vote
	Boot            uint64 // new with each Open; 0 from an older version
	Applied         uint64
	Zone            string
	Gone            []string // the nodes that it considers gone for good; see ReportsGone

	Vouched   []string         // voters that are up or will return, according to its discovery source
	Forgotten []datadir.NodeID // nodes that an operator has removed; usually only the latest
	Seats     []Seat           // only from a leader
	Findings  []proof.Finding  // likewise

	// The end of its log, only while it has no leader.
	Log LogEnd

	// Its longest round trip to a voter, or from a leader the longest between any two; 0 on a LAN.
	SlowRoundTrip time.Duration

	StraySeeds  []string // the entries of its Join that lead to an address which is no member's
	KnowsCaller bool     // in a reply to a node without a cluster: there is a leader, and its name is known

	ReceivedAt    time.Time // set by the receiver
	CaughtUpSince time.Time // set by the receiver; zero while the node lags
}

// SaysItStops reports whether the node has announced a stop of either kind.
func (c *PeerStatus) SaysItStops() bool { return c.YieldsVote || c.ShutsDown }

// LogEnd is the last entry of a log, and the voters as of that entry.
type LogEnd struct {
	Term, Index uint64
	Voters      []datadir.NodeID
}

// Append encodes the status. It has a length prefix, so that later versions can add fields.
func (c *PeerStatus) Append(b []byte) []byte {
	f := codec.AppendString(codec.AppendString(nil, string(c.ID)), c.Addr)
	f = append(f, c.Cluster[:]...)
	f = codec.AppendUint(codec.AppendUint(f, uint64(c.Expect)), uint64(c.Voters))
	f = codec.AppendBool(codec.AppendBool(f, c.Learner), c.Degraded)
	f = codec.AppendString(codec.AppendUint64(f, c.Applied), c.Zone)
	f = appendStringList(f, c.Gone)
	f = appendStringList(f, c.Vouched)
	f = appendStringList(f, c.Forgotten)

	f = codec.AppendUint(f, uint64(c.MaxEntryVersion))
	hasFoundingFields := len(c.StraySeeds) > 0 || c.KnowsCaller || c.ShutsDown
	hasLog := c.Log.Index > 0 || c.SlowRoundTrip > 0 || hasFoundingFields
	hasStopFields := c.YieldsVote || len(c.Findings) > 0 || hasLog
	hasQuorumFields := c.Boot != 0 || c.WantsVote || len(c.Seats) > 0 || hasStopFields
	if c.NameTaken || hasQuorumFields {
		f = codec.AppendBool(f, c.NameTaken)
	}
	if hasQuorumFields {
		f = codec.AppendBool(f, c.WantsVote)
		f = AppendSeats(f, c.Seats)
		f = codec.AppendUint(f, c.Boot)
	}

	if hasStopFields {
		f = codec.AppendBool(f, c.YieldsVote)
		f = codec.AppendUint(codec.AppendUint(f, 0), 0) // two unused fields
	}
	if len(c.Findings) > 0 || hasLog {
		f = proof.AppendFindings(f, c.Findings)
	}
	if hasLog {
		f = codec.AppendUint(codec.AppendUint(f, c.Log.Term), c.Log.Index)
		f = appendStringList(f, c.Log.Voters)
	}
	if c.SlowRoundTrip > 0 || hasFoundingFields {
		f = codec.AppendUint(f, uint64(c.SlowRoundTrip))
	}
	if hasFoundingFields {
		f = codec.AppendBool(appendStringList(f, c.StraySeeds), c.KnowsCaller)
	}
	if c.ShutsDown {
		f = codec.AppendBool(f, true)
	}

	return codec.AppendString(b, f)
}

func appendStringList[T ~string](b []byte, list []T) []byte {
	b = codec.AppendUint(b, uint64(len(list)))
	for _, s := range list {
		b = codec.AppendString(b, string(s))
	}
	return b
}

func decodeStringList[T ~string](d *codec.Decoder) (out []T) {
	for range d.Count() {
		out = append(out, T(d.Text()))
	}
	return out
}

// DecodePeerStatus decodes a status, and fails d if it is invalid.
func DecodePeerStatus(d *codec.Decoder) PeerStatus {
	f := &codec.Decoder{B: d.Blob()}
	c := PeerStatus{ID: datadir.NodeID(f.Text()), Addr: f.Text()}
	copy(c.Cluster[:], f.Bytes(16))
	expect, voters := f.Uint(), f.Uint()
	c.Expect, c.Voters = int(min(expect, datadir.MaxVoters+1)), int(min(voters, datadir.MaxVoters+1))
	c.Learner, c.Degraded, c.Applied, c.Zone = f.Bool(), f.Bool(), f.Uint64(), f.Text()
	c.Gone = decodeStringList[string](f)
	c.Vouched = decodeStringList[string](f)
	c.Forgotten = decodeStringList[datadir.NodeID](f)

	c.MaxEntryVersion = 1
	if len(f.B) > 0 && f.Err == nil { // a node that omits the field supports version 1
		c.MaxEntryVersion = uint16(min(f.Uint(), 1<<16-1))
	}

	c.NameTaken = len(f.B) > 0 && f.Bool()
	if len(f.B) > 0 {
		c.WantsVote = f.Bool()
		c.Seats = DecodeSeats(f)
		c.Boot = f.Uint()
	}
	if len(f.B) > 0 {
		c.YieldsVote = f.Bool()
		_, _ = f.Uint(), f.Uint() // two unused fields

		findings, hasFindings := proof.DecodeFindings(f)
		c.Findings = findings
		if hasFindings && len(f.B) > 0 {
			c.Log = LogEnd{f.Uint(), f.Uint(), decodeStringList[datadir.NodeID](f)}
		}
		if hasFindings && len(f.B) > 0 {
			c.SlowRoundTrip = time.Duration(min(f.Uint(), uint64(proof.MaxPatience)))
		}
		if hasFindings && len(f.B) > 0 {
			c.StraySeeds, c.KnowsCaller = decodeStringList[string](f), f.Bool()
		}
		c.ShutsDown = hasFindings && len(f.B) > 0 && f.Bool()
	}

	if f.Err != nil || !c.ID.Valid() || c.Expect > datadir.MaxVoters || c.Voters > datadir.MaxVoters {
		d.Fail()
	}

	return c
}

// EncodeAnnouncement encodes a status. If the list of gone nodes is too long it is truncated, with current members
// first.
func EncodeAnnouncement(c PeerStatus, members []string) []byte {
	if len(c.Gone) > maxPeers {
		member := map[string]bool{}
		for _, m := range members {
			member[m] = true
		}

		var first, rest []string
		for _, n := range c.Gone {
			if member[datadir.NodeID(n).Name()] {
				first = append(first, n)
			} else {
				rest = append(rest, n)
			}
		}

		c.Gone = append(first, rest...)[:maxPeers]
	}

	return c.Append(nil)
}
