package mvcc

import (
	"cmp"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// A Ticket identifies a write of a client, which may send it through several nodes. The first copy in the log is
// applied and leaves a receipt, and the others get the outcome from that.
type Ticket struct {
	Client uint64 // random
	Seq    uint64 // from 1; 0 means that there is no ticket
	Oldest uint64 // the lowest Seq that the client still waits for
	Since  uint64 // a log index that was applied before the write was first sent
}

// Receipts are bounded, by the same rule on every node. The numbers are bytes.
const (
	maxReceiptBytes = 16 << 20 // of all clients
	maxKeptReads    = 2 << 20  // a client's receipts take in keys and values up to this size
	clientOverhead  = 128
	receiptOverhead = 48
)

// receiptTable has the outcomes that clients may still ask for.
type receiptTable struct {
	clients   map[uint64]*clientReceipts
	bytes     int
	forgotten uint64 // the highest log index of a receipt that was dropped before its client had confirmed it
}

type clientReceipts struct {
	oldest    uint64    // the highest Ticket.Oldest
	index     uint64    // log index of the last receipt
	forgotten uint64    // the table's when this client was added: it may have been there before
	receipts  []receipt // by seq
	bytes     int
}

type receipt struct {
	seq     uint64
	outcome string // encoded; "" if it was too large
}

// applyOnce applies an operation that has a ticket, unless a copy of it may have been applied before.
func (s *State) applyOnce(index, term uint64, o *operation, wantResult bool) Outcome {
	table, t := &s.receipts, o.ticket
	c, isKnown := table.clients[t.Client]
	if !isKnown {
		c = &clientReceipts{forgotten: table.forgotten}
	}

	at, isRepeated := slices.BinarySearchFunc(c.receipts, t.Seq, func(r receipt, seq uint64) int {
		return cmp.Compare(r.seq, seq)
	})

	switch {
	case isRepeated && wantResult:
		return decodeOutcome(c.receipts[at].outcome, o.txn)
	case isRepeated:
		return Outcome{}
	case t.Seq < c.oldest || t.Since < c.forgotten:
		return Outcome{Status: StaleTicket, Rev: s.rev}
	}

	out := s.applyOperation(index, term, o, wantResult)
	if out.Status == KeyDue {
		return out
	}

	c.receipts = slices.Insert(c.receipts, at, receipt{seq: t.Seq})
	before := c.bytes
	c.confirm(t.Oldest, &at)

	if size := out.Res.readBytes(); !out.IsTruncated && (size == 0 || c.bytes+size <= maxKeptReads) {
		var buf [64]byte
		c.receipts[at].outcome = string(appendOutcome(buf[:0], out))
	}

	c.index, c.bytes = index, c.bytes+c.receipts[at].size()
	table.bytes += c.bytes - before
	if !isKnown {
		table.clients[t.Client] = c
		table.bytes += clientOverhead
	}

	table.trim()
	return out
}

func (r receipt) size() int { return receiptOverhead + len(r.outcome) }

// confirm drops the receipts below oldest. kept is the position of one that stays, and follows it.
func (c *clientReceipts) confirm(oldest uint64, kept *int) {
	c.oldest = max(c.oldest, oldest)
	n := 0
	for ; n < *kept && c.receipts[n].seq < c.oldest; n++ {
		c.bytes -= c.receipts[n].size()
	}
	clear(c.receipts[:n])
	c.receipts, *kept = c.receipts[n:], *kept-n
}

// trim forgets the clients that have not written for longest. It frees a quarter, to amortize the cost.
func (t *receiptTable) trim() {
	if t.bytes <= maxReceiptBytes {
		return
	}

	byAge := make([][2]uint64, 0, len(t.clients))
	for id, c := range t.clients {
		byAge = append(byAge, [2]uint64{c.index, id})
	}

	slices.SortFunc(byAge, func(a, b [2]uint64) int { return slices.Compare(a[:], b[:]) })
	for ; t.bytes > maxReceiptBytes*3/4; byAge = byAge[1:] {
		index, id := byAge[0][0], byAge[0][1]
		t.bytes, t.forgotten = t.bytes-t.clients[id].bytes-clientOverhead, max(t.forgotten, index)
		delete(t.clients, id)
	}
}

func (t *receiptTable) clone() receiptTable {
	copied := receiptTable{maps.Clone(t.clients), t.bytes, t.forgotten}
	for id, c := range copied.clients {
		own := *c
		own.receipts = slices.Clone(c.receipts)
		copied.clients[id] = &own
	}
	return copied
}

// appendTo encodes the body of recReceipts.
func (t *receiptTable) appendTo(b []byte) []byte {
	b = codec.AppendUint(b, t.forgotten)
	for _, id := range slices.Sorted(maps.Keys(t.clients)) {
		c := t.clients[id]
		for _, n := range [...]uint64{id, c.oldest, c.index, c.forgotten, uint64(len(c.receipts))} {
			b = codec.AppendUint(b, n)
		}
		for _, r := range c.receipts {
			b = codec.AppendString(codec.AppendUint(b, r.seq), r.outcome)
		}
	}

	return b
}

func decodeReceipts(d *codec.Decoder) receiptTable {
	t := receiptTable{clients: map[uint64]*clientReceipts{}, forgotten: d.Uint()}
	for len(d.B) > 0 {
		id, c := d.Uint(), &clientReceipts{oldest: d.Uint(), index: d.Uint(), forgotten: d.Uint()}
		for n := d.Count(); n > 0 && d.Err == nil; n-- {
			r := receipt{d.Uint(), d.Text()}
			c.receipts, c.bytes = append(c.receipts, r), c.bytes+r.size()
		}
		if t.clients[id] != nil {
			d.Fail()
		}
		t.clients[id], t.bytes = c, t.bytes+c.bytes+clientOverhead
	}

	return t
}

// sizeInReceipt is the same on all nodes.
func (v Version) sizeInReceipt() int {
	return recordSize(v.keyLen(), v.valueLen())
}

// readBytes returns about what the keys and values of a result take in a receipt. r may be nil.
func (r *Result) readBytes() (n int) {
	if r == nil {
		return 0
	}

	for i := range r.Ops {
		for _, v := range r.Ops[i].Read {
			n += v.sizeInReceipt()
			if n > maxKeptReads {
				return n
			}
		}

		n += r.Ops[i].Txn.readBytes()
		if n > maxKeptReads {
			return n
		}
	}

	return n
}

func appendOutcome(b []byte, o Outcome) []byte {
	b = codec.AppendString(codec.AppendUint(append(b, byte(o.Status)), o.Rev), o.Key)
	if o.Res != nil {
		b = appendResult(b, o.Res)
	}
	return b
}

func appendResult(b []byte, r *Result) []byte {
	b = codec.AppendUint(codec.AppendUint(codec.AppendBool(b, r.Succeeded), uint64(r.FailedCond)), r.Rev)
	for i := range r.Ops {
		o := &r.Ops[i]
		b = codec.AppendUint(codec.AppendBool(codec.AppendUint(b, uint64(o.Count)), o.More), uint64(len(o.Read)))
		for _, v := range o.Read {
			b = v.appendDetached(b)
		}
		if o.Txn != nil {
			b = appendResult(b, o.Txn)
		}
	}

	return b
}

// decodeOutcome reads a receipt as the outcome of t, which is nil for other operations. A result always fits t, even if
// a client has used one ticket for two writes.
func decodeOutcome(encoded string, t *Txn) Outcome {
	d := &codec.Decoder{B: []byte(encoded)}
	o := Outcome{Status: Status(d.Byte()), Rev: d.Uint(), Key: d.Text()}
	if t != nil && (o.Status == OK || o.Status == Conflict) {
		o.Res = decodeResult(d, t)
		if o.Res.Succeeded != (o.Status == OK) {
			d.Fail()
		}
	}

	if d.End() != nil {
		return Outcome{Status: ResultLost}
	}

	return o
}

func decodeResult(d *codec.Decoder, t *Txn) *Result {
	succeeded, failedCond := d.Bool(), d.Uint()
	r, ops := &Result{Succeeded: succeeded, FailedCond: int(failedCond), Rev: d.Uint()}, t.Then
	if !succeeded {
		ops = t.Else
		if failedCond >= uint64(len(t.Conds)) {
			d.Fail()
		}
	}

	r.Ops = make([]OpResult, len(ops))
	for i := range ops {
		o := &r.Ops[i]
		o.Count, o.More = int(d.Uint()), d.Bool()
		for n := d.Count(); n > 0 && d.Err == nil; n-- {
			o.Read = append(o.Read, decodeDetached(d))
		}
		if ops[i].Kind == Nested {
			o.Txn = decodeResult(d, ops[i].Txn)
		}
	}

	return r
}
