package proof

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Cause is the kind of a finding. The texts are part of the wire protocol, and are those of raftstore.QuorumCause.
type Cause string

// The causes. A cause that the receiver does not know counts against the node or link all the same.
const (
	Unproven     Cause = "Unproven"
	Disk         Cause = "Disk"
	Lagging      Cause = "Lagging"
	Unreachable  Cause = "Unreachable"
	Certificate  Cause = "Certificate"
	Clock        Cause = "Clock"
	OtherCluster Cause = "OtherCluster"
	Discovery    Cause = "Discovery" // from announcements, and never part of a Proof
	Stalled      Cause = "Stalled"   // from the leader's record of progress, and never part of a Proof
)

// Finding is a fault of Node or, if From is set, of the link between the two.
type Finding struct {
	Cause      Cause
	Node, From datadir.NodeID
}

// Concerns reports whether the finding names a node.
func (f Finding) Concerns(id datadir.NodeID) bool { return f.Node == id || f.From == id }

// findingsTag begins a list of findings, which is an optional end of older messages.
const findingsTag = 1

// AppendFindings encodes findings.
func AppendFindings(b []byte, findings []Finding) []byte {
	b = codec.AppendUint(append(b, findingsTag), uint64(len(findings)))
	for _, f := range findings {
		b = codec.AppendString(b, string(f.Cause))
		b = codec.AppendString(b, string(f.Node))
		b = codec.AppendString(b, string(f.From))
	}
	return b
}

// DecodeFindings decodes what AppendFindings has encoded. ok is false if no such list follows.
func DecodeFindings(d *codec.Decoder) (findings []Finding, ok bool) {
	if len(d.B) == 0 || d.Byte() != findingsTag {
		return nil, false
	}

	for range d.Count() {
		findings = append(findings, Finding{Cause(d.Text()), datadir.NodeID(d.Text()), datadir.NodeID(d.Text())})
	}
	return findings, true
}

// Depth says how much a round may cost. The numbers are part of the wire protocol.
type Depth byte

// The depths.
const (
	Full  Depth = 0 // writes to the disk, and dials each link
	Links Depth = 1 // dials each link; writes only to a disk that is in doubt, or was not written for long
	Light Depth = 2 // like Links, but dials nothing
)

// Request asks a node to probe its disk, and its links to the other Nodes.
type Request struct {
	Nodes    []datadir.NodeID
	Applied  uint64        // a log index that the node should have applied, or be on its way to
	Patience time.Duration // for all probes, which run side by side
	Depth    Depth
}

// These bound the work that a request can cause.
const (
	MaxNodes    = 2 * datadir.MaxVoters // each voter may have a successor with its name
	MaxPatience = 2 * time.Minute
)

// Encode encodes the request.
func (q Request) Encode() []byte {
	b := codec.AppendUint(nil, q.Applied)
	b = codec.AppendUint(b, uint64(q.Patience))
	b = codec.AppendUint(b, uint64(len(q.Nodes)))
	for _, id := range q.Nodes {
		b = codec.AppendString(b, string(id))
	}

	if q.Depth != Full {
		b = append(b, byte(q.Depth))
	}
	return b
}

// DecodeRequest decodes a request, and ignores what later versions append.
func DecodeRequest(b []byte) (Request, error) {
	d := &codec.Decoder{B: b}
	q := Request{Applied: d.Uint(), Patience: time.Duration(min(d.Uint(), uint64(MaxPatience)))}
	for range d.Count() {
		q.Nodes = append(q.Nodes, datadir.NodeID(d.Text()))
	}

	if len(d.B) > 0 && Depth(d.B[0]) <= Light {
		q.Depth = Depth(d.Byte())
	}

	if len(q.Nodes) > MaxNodes {
		d.Fail()
	}
	return q, d.Err
}

// Report is the answer to a Request.
type Report struct {
	Boot     uint64 // as in the node's announcements; 0 if unknown
	UnixTime int64  // by which the node checks certificates, in seconds; 0 if unknown
	Findings []Finding
}

// Encode encodes the report.
func (r Report) Encode() []byte {
	b := codec.AppendUint64(nil, r.Boot)
	b = codec.AppendUint64(b, uint64(r.UnixTime))
	return AppendFindings(b, r.Findings)
}

// DecodeReport decodes a report, and ignores what later versions append.
func DecodeReport(b []byte) (Report, error) {
	d := &codec.Decoder{B: b}
	boot, clock := d.Uint64(), int64(d.Uint64())
	findings, ok := DecodeFindings(d)
	if !ok {
		d.Fail()
	}
	return Report{Boot: boot, UnixTime: clock, Findings: findings}, d.Err
}
