package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// The format of a Raft log entry:
//
//	uint16 version | groups…
//
// A group is a batch of operations that one node has collected from its callers:
//
//	uint64 session | uint64 sequence | uvarint number of operations | operations…
//
// The sequence numbers the groups of a session. A group with session 0 opens a session: its sequence is a nonce by
// which the sender recognizes it, and the state assigns the session ID. An operation is a length, a type and a body. An
// unknown type is an error, because a node that skipped it would diverge from the others.
//
// An entry may contain the operations of its version and of earlier ones. The version that a cluster writes is part of
// its state. It starts at FirstVersion, and the leader raises it with RaiseVersion once all nodes have announced
// support for a higher one. So two consecutive releases can run in one cluster, and a node that does not support the
// cluster's version stops or is refused, rather than diverging.
const (
	FirstVersion    = 1
	SettingsVersion = 2             // adds Configure and HashCheck
	TicketVersion   = 3             // adds Once and Advance, and groups of more than 4 MiB
	ExpiryVersion   = 4             // adds expiries, ExpireKeys and AddKey
	EntryVersion    = ExpiryVersion // the highest supported
)

// ErrVersion means that an entry or a state has an unknown version or contains an unknown type.
var ErrVersion = errors.New("unknown version")

// Type is the type of an operation.
type Type byte

// The operation types. Their numbers are stored in the log and must never change.
const (
	Transaction  Type = 1 + iota
	BeginTerm         // a leader's first entry
	Grant             // creates a lease
	Revoke            // ends a lease
	Expire            // ends leases; ignored outside the proposing leader's term
	Compact           // discards history
	Checkpoint        // records remaining TTLs; ignored outside the proposing leader's term
	RaiseVersion      // raises the entry version
	Configure         // changes the cluster's Settings
	HashCheck         // freezes the state, so that the nodes can compare hashes
	Once              // a Ticket, and then the type and body of a client's operation
	Advance           // raises the revision, and compacts all before it
	ExpireKeys        // deletes keys that are due; ignored outside the proposing leader's term
)

// minEntryVersion returns the entry version that introduced t.
func (t Type) minEntryVersion() uint16 {
	switch t {
	case Configure, HashCheck:
		return SettingsVersion
	case Once, Advance:
		return TicketVersion
	case ExpireKeys:
		return ExpiryVersion
	}
	return FirstVersion
}

// AppendEntry begins an entry of a version; encoded groups follow.
func AppendEntry(b []byte, version uint16) []byte {
	return binary.LittleEndian.AppendUint16(b, version)
}

// AppendGroup begins a group; n encoded operations follow.
func AppendGroup(b []byte, session, seq uint64, n int) []byte {
	return codec.AppendUint(codec.AppendUint64(codec.AppendUint64(b, session), seq), uint64(n))
}

// CountOps returns the number of operations that an encoded group announces.
func CountOps(group []byte) int {
	d := codec.Decoder{B: group}
	d.Bytes(16) // the session and the sequence number
	return d.Count()
}

func encodeOp(t Type, body []byte) []byte {
	b := codec.AppendUint(make([]byte, 0, len(body)+6), uint64(len(body)+1))
	return append(append(b, byte(t)), body...)
}

// EncodeTxn encodes a transaction as an operation.
func EncodeTxn(t *Txn) []byte { return EncodeTxnUnlessDue(t, 0) }

// EncodeTxnUnlessDue encodes a transaction that ends in KeyDue if it depends on a key that is due at now. Unless now
// is 0, it needs ExpiryVersion.
func EncodeTxnUnlessDue(t *Txn, now Time) []byte {
	b := scratch.Get().(*[]byte) //nolint:errcheck // nothing else is in it
	*b = appendTxn((*b)[:0], t)
	if now != 0 {
		*b = codec.AppendUint(*b, uint64(now))
	}

	op := encodeOp(Transaction, *b)
	scratch.Put(b)
	return op
}

// scratch has buffers in which transactions are encoded before their size is known.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// EncodeBeginTerm encodes a leader's first operation.
func EncodeBeginTerm() []byte { return encodeOp(BeginTerm, nil) }

// EncodeGrant encodes the grant of a lease to the node owner. ttl is in nanoseconds.
func EncodeGrant(id int64, ttl uint64, owner string) []byte {
	return encodeOp(Grant, codec.AppendString(codec.AppendUint(codec.AppendUint(nil, uint64(id)), ttl), owner))
}

// EncodeRevoke encodes the revocation of a lease, provided that it belongs to owner. An empty owner matches any.
func EncodeRevoke(id int64, owner string) []byte {
	return encodeOp(Revoke, codec.AppendString(codec.AppendUint(nil, uint64(id)), owner))
}

// LeaseRef identifies one grant of a lease. Serial distinguishes it from other leases that reuse the ID.
type LeaseRef struct {
	ID     int64
	Serial uint64
	Left   time.Duration // remaining TTL, for EncodeCheckpoint; 0 means the full TTL
}

// EncodeExpire encodes the expiry of leases by the leader of term.
func EncodeExpire(term uint64, refs []LeaseRef) []byte {
	return encodeOp(Expire, appendLeaseRefs(term, refs))
}

// EncodeCheckpoint encodes remaining TTLs as measured by the leader of term. Later leaders start from these values.
func EncodeCheckpoint(term uint64, refs []LeaseRef) []byte {
	return encodeOp(Checkpoint, appendLeaseRefs(term, refs))
}

func appendLeaseRefs(term uint64, refs []LeaseRef) []byte {
	b := codec.AppendUint(codec.AppendUint(nil, term), uint64(len(refs)))
	for _, m := range refs {
		b = codec.AppendUint(codec.AppendUint(codec.AppendUint(b, uint64(m.ID)), m.Serial), uint64(m.Left))
	}
	return b
}

// EncodeExpireKeys encodes the deletion, by the leader of term, of up to limit keys that are due at now.
func EncodeExpireKeys(term uint64, now Time, limit uint64) []byte {
	return encodeOp(ExpireKeys, codec.AppendUint(codec.AppendUint(codec.AppendUint(nil, term), uint64(now)), limit))
}

// EncodeCompact encodes the compaction of the history below rev.
func EncodeCompact(rev uint64) []byte { return encodeOp(Compact, codec.AppendUint(nil, rev)) }

// MaxAdvance is the highest revision that Advance accepts. It leaves room for all writes that can follow.
const MaxAdvance = 1 << 62

// EncodeAdvance encodes a jump of the revision to rev.
func EncodeAdvance(rev uint64) []byte { return encodeOp(Advance, codec.AppendUint(nil, rev)) }

// EncodeOnce gives an encoded operation a ticket.
func EncodeOnce(t Ticket, op []byte) []byte {
	var buf [1 + 8 + 3*binary.MaxVarintLen64]byte
	head := codec.AppendUint64(append(buf[:0], byte(Once)), t.Client)
	head = codec.AppendUint(codec.AppendUint(codec.AppendUint(head, t.Seq), t.Oldest), t.Since)
	inner := (&codec.Decoder{B: op}).Blob()
	n := len(head) + len(inner)
	return append(append(codec.AppendUint(make([]byte, 0, n+5), uint64(n)), head...), inner...)
}

// EncodeRaiseVersion encodes the cluster's switch to a higher entry version.
func EncodeRaiseVersion(version uint16) []byte {
	return encodeOp(RaiseVersion, codec.AppendUint(nil, uint64(version)))
}

// Settings are the cluster-wide limits, which the leader replicates.
type Settings struct {
	Quota   uint64 // bytes, as quotaUsage counts them; 0 means no limit
	History uint64 // bytes of history to retain; also limits it to one change per KiB
}

// EncodeConfigure encodes the settings of the cluster.
func EncodeConfigure(s Settings) []byte {
	return encodeOp(Configure, codec.AppendUint(codec.AppendUint(nil, s.Quota), s.History))
}

// EncodeHashCheck encodes a hash check: all nodes freeze their state at this entry and compare it.
func EncodeHashCheck() []byte { return encodeOp(HashCheck, nil) }

// operation is one decoded operation of a group.
type operation struct {
	kind      Type // never Once
	ticket    Ticket
	txn       *Txn
	lease     int64
	owner     string
	ttl       uint64
	term      uint64
	leaseRefs []LeaseRef
	rev       uint64
	now       Time
	limit     uint64

	version  uint64
	settings Settings
}

// decodeOperation decodes an operation from an entry of the given version.
func decodeOperation(b []byte, version uint16, buf *decodeBuffer) (operation, error) {
	d := &codec.Decoder{B: b}
	o := operation{kind: Type(d.Byte())}
	if o.kind == Once && version >= TicketVersion {
		o.ticket, o.kind = Ticket{Client: d.Uint64(), Seq: d.Uint(), Oldest: d.Uint(), Since: d.Uint()}, Type(d.Byte())
		if o.ticket.Seq == 0 || o.kind == Once {
			return o, codec.ErrMalformed
		}
	}

	if o.kind.minEntryVersion() > version {
		return o, fmt.Errorf("%w: operation of type %d in an entry of version %d", ErrVersion, o.kind, version)
	}

	switch o.kind {
	case Transaction:
		o.txn = decodeTxn(d, 0, buf)
		if version < ExpiryVersion && o.txn.NeedsExpiryVersion() {
			return o, fmt.Errorf("%w: an expiry or an add in an entry of version %d", ErrVersion, version)
		}
		if version >= ExpiryVersion && len(d.B) > 0 {
			o.now = Time(d.Uint())
		}
	case BeginTerm:
	case Grant:
		o.lease, o.ttl, o.owner = int64(d.Uint()), d.Uint(), d.Text()
	case Revoke:
		o.lease, o.owner = int64(d.Uint()), d.Text()
	case Expire, Checkpoint:
		o.term = d.Uint()
		n := d.Count()
		o.leaseRefs = make([]LeaseRef, 0, min(n, 1024))
		for range n {
			o.leaseRefs = append(o.leaseRefs, LeaseRef{int64(d.Uint()), d.Uint(), time.Duration(d.Uint())})
			if d.Err != nil {
				break
			}
		}
	case ExpireKeys:
		o.term, o.now, o.limit = d.Uint(), Time(d.Uint()), d.Uint()
	case Compact:
		o.rev = d.Uint()
	case Advance:
		o.rev = d.Uint()
		if o.rev > MaxAdvance {
			d.Fail()
		}
	case RaiseVersion:
		o.version = d.Uint()
		if o.version > EntryVersion {
			return o, fmt.Errorf("%w: the cluster switches to entry version %d", ErrVersion, o.version)
		}
	case Configure:
		o.settings = Settings{Quota: d.Uint(), History: d.Uint()}
		if o.settings.History < minHistory || o.settings.History > maxSetting || o.settings.Quota > maxSetting {
			d.Fail()
		}
	case HashCheck:
	default:
		return o, fmt.Errorf("%w: operation of type %d", ErrVersion, o.kind)
	}

	return o, d.End()
}

// Group is one decoded group; its operations are not decoded yet.
type Group struct {
	Version      uint16 // of its entry
	Session, Seq uint64
	Ops          [][]byte
}

func decodeGroup(d *codec.Decoder, version uint16) Group {
	g := Group{Version: version, Session: d.Uint64(), Seq: d.Uint64()}
	n := d.Count()
	g.Ops = make([][]byte, 0, min(n, 1024))
	for range n {
		g.Ops = append(g.Ops, d.Blob())
		if d.Err != nil {
			break
		}
	}

	return g
}

// Request is the part of an operation that access control needs.
type Request struct {
	Type  Type
	Owner string // of Grant, Revoke
	Txn   *Txn   // of Transaction
}

// CheckGroup verifies that an encoded group is valid in an entry of the given version. An invalid group in the log
// would stop every node. visit, if not nil, is called with each operation.
func CheckGroup(b []byte, version uint16, visit func(i int, o Request)) error {
	d := &codec.Decoder{B: b}
	g := decodeGroup(d, version)
	if err := d.End(); err != nil {
		return err
	}

	if g.Session == 0 && len(g.Ops) > 0 {
		return codec.ErrMalformed // without a session it could be applied twice
	}

	for i, op := range g.Ops {
		o, err := decodeOperation(op, version, nil)
		if err != nil {
			return err
		}
		if visit != nil {
			visit(i, Request{o.kind, o.owner, o.txn})
		}
	}

	return nil
}

// DecodeEntry calls f with each group of an entry. It refuses versions above highest.
func DecodeEntry(b []byte, highest uint16, f func(Group) error) error {
	prefetchEntry(b)

	d := &codec.Decoder{B: b}
	version := d.Uint16()
	if d.Err == nil && (version < FirstVersion || version > highest) {
		return fmt.Errorf("%w: log entry of version %d", ErrVersion, version)
	}

	for d.Err == nil && len(d.B) > 0 {
		g := decodeGroup(d, version)
		if d.Err != nil {
			break
		}
		if err := f(g); err != nil {
			return err
		}
	}

	return d.End()
}

// AppendWrittenKeys appends the keys that an entry's transactions put or delete in either branch; of a range, its
// start. It skips what it cannot decode.
func AppendWrittenKeys(keys []string, entry []byte) []string {
	_ = DecodeEntry(entry, EntryVersion, func(g Group) error {
		for _, b := range g.Ops {
			if o, err := decodeOperation(b, g.Version, nil); err == nil && o.txn != nil {
				keys = o.txn.appendWrittenKeys(keys)
			}
		}
		return nil
	})
	return keys
}

func (t *Txn) appendWrittenKeys(keys []string) []string {
	for _, o := range slices.Concat(t.Then, t.Else) {
		switch o.Kind {
		case PutKey, AddKey:
			keys = append(keys, o.Key)
		case DeleteKey:
			keys = append(keys, o.Span.Lo)
		case Nested:
			keys = o.Txn.appendWrittenKeys(keys)
		}
	}

	return keys
}
