package raftstore

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// The calls of clients: arguments, and after the arrow the last message of the reply, which begins with an error
// (clientwire_errors.go). The numbers are part of the wire protocol. A node refuses a number that it does not know, so
// a changed call gets a new one.
const (
	callGet            = 1              // read, key, keysOnly → revision read, KV
	callRange          = 2              // read, Range → revision read, KVs; earlier messages have the same
	callQuery          = 3              // read, Query → Page
	callCount          = 4              // read, Range → count, a revision at or after it
	callRevision       = 5              // read → revision read
	callWrite          = 6              // Txn → writeOutcome
	callTxn            = 7              // Txn → TxnResult
	callCompact        = 8              // revision, ""
	callHistory        = 9              // Range, from, Prev, NoPuts, NoDeletes; each earlier message is a Batch
	callGrant          = 10             // grant → grant
	callLeaseRequests  = rpc.CallLeases // 11, as in package lease
	callRevoke         = 12             // ID → revision
	callLeases         = 13             // → IDs
	callLeaseKeys      = 14             // ID → keys
	callHasContenders  = 15             // lockWait → bool
	callAwaitTurn      = 16             // lockWait → revision
	callAwaitDeparture = 17             // lockWait
	callBackup         = 18             // 0, "" → BackupInfo as JSON; the earlier messages are the backup
	callHash           = 19             // revision, "" → hash, revision
	callPeers          = 20             // → []Peer as JSON
	callStats          = 21             // → Stats as JSON
	callForget         = 22             // 0, name
	callTransfer       = 23             // 0, name

	// ticket, and the number and arguments of a write → its reply; with errStaleTicket, a log index.
	callOnce             = 24
	callHistoryInOpOrder = 25 // as callHistory
	callAdvance          = 26 // revision, ""
	callLeader           = 27 // read, leaderQuery → revision read, KV
	callChildren         = 28 // read, childCursor → revision read, children; earlier messages have the same
	callBackupLocal      = 29 // as callBackup
	callList             = 30 // read, listRequest; each earlier message has events: see clientserver_list.go
)

// These bits extend the layouts for TTLs and adds.
const (
	callWantsExpiry  = 0x80    // in the number of a call: KVs in the reply may have an expiry
	kindHasExtras    = 0x80    // in Op.Kind: the TTL and the delta follow
	versionHasExpiry = 1 << 62 // in KV.Version: the expiry follows
)

// returnsKeys reports whether the reply to a call can have KVs.
func returnsKeys(call byte) bool {
	switch call {
	case callGet, callRange, callQuery, callTxn, callOnce, callHistory, callHistoryInOpOrder, callList:
		return true
	}
	return false
}

// wire carries the values of a call in either direction: it either writes or reads them. So each type's
// layout is written down once.
type wire struct {
	out       []byte
	in        codec.Decoder
	isReading bool
	size      int // of the message that is read
	parts     int // conditions and operations read

	sendsExpiry bool // the client has set callWantsExpiry
}

func newRequest(call byte) *wire { return &wire{out: append(make([]byte, 0, 128), call)} }

func readWire(b []byte) *wire { return &wire{in: codec.Decoder{B: b}, isReading: true, size: len(b)} }

// reserveRoom makes room for so many bytes and the numbers around them.
func (w *wire) reserveRoom(n int) { w.out = slices.Grow(w.out, n+48) }

func wireNumber[T ~uint64 | ~int64 | ~int | ~uint8](w *wire, v *T) {
	if w.isReading {
		*v = T(w.in.Uint())
	} else {
		w.out = codec.AppendUint(w.out, uint64(*v))
	}
}

func (w *wire) flag(v *bool) {
	if w.isReading {
		*v = w.in.Bool()
	} else {
		w.out = codec.AppendBool(w.out, *v)
	}
}

func (w *wire) text(v *string) {
	if w.isReading {
		*v = w.in.Text()
	} else {
		w.out = codec.AppendString(w.out, *v)
	}
}

// bytes tells nil from empty. What it reads is part of the message.
func (w *wire) bytes(v *[]byte) {
	isSet := *v != nil
	w.flag(&isSet)
	switch {
	case isSet && w.isReading:
		*v = w.in.Blob()
	case isSet:
		w.out = codec.AppendString(w.out, *v)
	}
}

// wireList makes room only for elements that have been read.
func wireList[T any](w *wire, list *[]T, element func(*wire, *T)) {
	n := len(*list)
	wireNumber(w, &n)
	for i := 0; i < n && w.in.Err == nil; i++ {
		if w.isReading {
			*list = append(*list, *new(T))
		}
		element(w, &(*list)[i])
	}
}

func wireOptional[T any](w *wire, p **T, value func(*wire, *T)) {
	isSet := *p != nil
	w.flag(&isSet)
	if isSet {
		if w.isReading {
			*p = new(T)
		}
		value(w, *p)
	}
}

func (w *wire) readOptions(o *readOptions) {
	wireNumber(w, &o.mode)
	wireNumber(w, &o.rev)
	if o.mode > minRevision {
		w.in.Fail()
	}
}

func (w *wire) keyValue(kv *KV) {
	w.text(&kv.Key)
	w.bytes(&kv.Value)
	wireNumber(w, &kv.Create)
	wireNumber(w, &kv.Mod)

	version, expiry := kv.Version, wallclock.FromTime(kv.Expires)
	if w.sendsExpiry && expiry != 0 {
		version |= versionHasExpiry
	}
	wireNumber(w, &version)
	wireNumber(w, &kv.Lease)
	if version&versionHasExpiry != 0 {
		wireNumber(w, &expiry)
	}

	if w.isReading {
		kv.Version, kv.Expires = version&^versionHasExpiry, wallclock.ToTime(expiry)
	}
}

func (w *wire) keyRange(r *Range) {
	w.text(&r.Prefix)
	w.text(&r.From)
	w.text(&r.To)
	wireNumber(w, &r.Limit)
	w.flag(&r.Reverse)
	w.flag(&r.KeysOnly)
}

func (w *wire) query(q *Query) {
	w.keyRange(&q.Range)
	for _, bound := range [...]*Revision{&q.MinMod, &q.MaxMod, &q.MinCreate, &q.MaxCreate} {
		wireNumber(w, bound)
	}
	wireNumber(w, &q.By)
	wireNumber(w, &q.Order)
	w.flag(&q.CountOnly)
}

func (w *wire) page(p *Page) {
	wireList(w, &p.KVs, (*wire).keyValue)
	wireNumber(w, &p.Count)
	w.flag(&p.More)
	wireNumber(w, &p.Revision)
}

// countPart bounds the memory that a small request can ask for.
func (w *wire) countPart() {
	w.parts++
	if w.parts > maxTxnParts {
		w.in.Fail()
	}
}

func (w *wire) condition(c *Cond) {
	w.countPart()
	w.text(&c.Key)
	wireOptional(w, &c.Range, (*wire).keyRange)
	wireNumber(w, &c.Field)
	wireNumber(w, &c.Is)
	wireNumber(w, &c.Number)
	w.bytes(&c.Bytes)
	w.flag(&c.unchanged)
}

// transaction writes only what validateAndConvert has accepted, which bounds the depth.
func (w *wire) transaction(t *Txn) {
	wireList(w, &t.If, (*wire).condition)
	wireList(w, &t.Then, (*wire).operation)
	wireList(w, &t.Else, (*wire).operation)
}

func (w *wire) operation(o *Op) {
	w.countPart()
	w.kindAndExtras(o)
	w.text(&o.Key)
	wireOptional(w, &o.Range, (*wire).keyRange)
	wireOptional(w, &o.Query, (*wire).query)
	w.bytes(&o.Value)
	wireNumber(w, &o.Lease)
	w.flag(&o.Prev)
	w.flag(&o.Keep)
	w.flag(&o.KeepLease)
	wireNumber(w, &o.At)
	if o.Kind == Nested {
		wireOptional(w, &o.Txn, (*wire).transaction)
	}
}

func (w *wire) kindAndExtras(o *Op) {
	kind := o.Kind
	if kind == AddKey || o.Delta != 0 || o.lifetime().mentionsTTL() {
		kind |= kindHasExtras
	}

	wireNumber(w, &kind)
	if w.isReading {
		o.Kind = kind &^ kindHasExtras
	}

	if kind&kindHasExtras != 0 {
		wireNumber(w, &o.Delta)
		wireNumber(w, &o.TTL)
		w.flag(&o.KeepTTL)
		w.flag(&o.NoTTL)
	}
}

func (w *wire) txnResult(r *TxnResult) {
	w.flag(&r.Succeeded)
	wireNumber(w, &r.Revision)
	if w.isReading {
		r.Results = []OpResult{}
	}
	wireList(w, &r.Results, (*wire).opResult)
}

func (w *wire) opResult(r *OpResult) {
	w.countPart()
	wireList(w, &r.KVs, (*wire).keyValue)
	wireNumber(w, &r.Count)
	w.flag(&r.More)
	wireOptional(w, &r.Txn, (*wire).txnResult)
}

func (w *wire) writeOutcome(o *writeOutcome) {
	wireNumber(w, &o.rev)
	wireNumber(w, &o.deleted)
	wireNumber(w, &o.failedCond)
}

// commitResponse is the whole response to a write. Only an add has a sum, and only a failed Update the oldest revision.
func (w *wire) commitResponse(o *writeOutcome) {
	w.writeOutcome(o)
	if o.sum != 0 || o.oldest != 0 || w.isReading && len(w.in.B) > 0 {
		wireNumber(w, &o.sum)
	}
	if o.oldest != 0 || w.isReading && len(w.in.B) > 0 {
		wireNumber(w, &o.oldest)
	}
}

func (w *wire) ticket(t *mvcc.Ticket) {
	for _, n := range [...]*uint64{&t.Client, &t.Seq, &t.Oldest, &t.Since} {
		wireNumber(w, n)
	}
}

// historyRequest is what a node is asked for, and so what watchers must have in common to share a stream.
type historyRequest struct {
	keys   Range
	filter watch.HistoryFilter
}

func (w *wire) historyRequest(h *historyRequest, from *Revision) {
	w.keyRange(&h.keys)
	wireNumber(w, from)
	w.flag(&h.filter.Prev)
	w.flag(&h.filter.NoPuts)
	w.flag(&h.filter.NoDeletes)
}

func (w *wire) batch(b *Batch) {
	wireNumber(w, &b.Revision)
	wireList(w, &b.Changes, (*wire).change)
}

func (w *wire) change(c *Change) {
	wireNumber(w, &c.Op)
	w.keyValue(&c.KV)
	wireOptional(w, &c.Prev, (*wire).keyValue)
}

// grant is a lease that is asked for, or has been granted.
type grant struct {
	LeaseInfo
	heartbeat time.Duration
}

func (w *wire) grant(g *grant) {
	wireNumber(w, &g.ID)
	wireNumber(w, &g.TTL)
	wireNumber(w, &g.Left)
	wireNumber(w, &g.heartbeat)
}
