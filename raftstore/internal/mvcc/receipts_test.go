package mvcc

import (
	"bytes"
	"fmt"
	"testing"
)

// ticketLog applies one operation to each log index.
type ticketLog struct {
	t     *testing.T
	s     *State
	index uint64
}

func newTicketLog(t *testing.T) *ticketLog {
	t.Helper()
	return &ticketLog{t, newTestState(t), 1}
}

func (l *ticketLog) run(ticket Ticket, ops ...Op) Outcome {
	l.index++
	return runOne(l.t, l.s, l.index, 1, l.index, EncodeOnce(ticket, EncodeTxn(&Txn{Then: ops})))
}

func (l *ticketLog) reload() {
	s, err := Read(bytes.NewReader(dump(l.t, l.s)), func() error { return nil })
	if err != nil || s.receipts.bytes != l.s.receipts.bytes {
		l.t.Fatal("the snapshot has other receipts:", err)
	}
	l.s = s
}

func TestCopyGetsTheFirstOutcome(t *testing.T) {
	l := newTicketLog(t)
	put := func(value string) Op { return Op{Kind: PutKey, Key: "k", Value: []byte(value), Flags: Prev} }
	l.run(Ticket{Client: 1, Seq: 1}, put("first"))
	second := Ticket{Client: 1, Seq: 2, Oldest: 2}
	l.run(second, put("second"))
	l.run(Ticket{Client: 2, Seq: 2}, put("third"))
	l.s.compactHistory(l.s.rev)
	l.reload()
	if out := l.run(second, put("second")); out.Rev != 3 || string(out.Res.Ops[0].Read[0].Value()) != "first" {
		t.Errorf("the copy: %+v", out)
	}

	if out := l.run(Ticket{Client: 1, Seq: 1}, put("first")); out.Status != StaleTicket {
		t.Errorf("a copy of a confirmed write: %+v", out)
	}
	if out := l.run(second, put("a"), put("b")); out.Status != ResultLost {
		t.Errorf("another write with a used ticket: %+v", out)
	}

	if l.s.rev != 4 {
		t.Errorf("revision %d after three writes", l.s.rev)
	}
}

func TestReceiptsAreBoundedAndNoCopyIsApplied(t *testing.T) {
	l := newTicketLog(t)
	l.run(Ticket{Client: 1, Seq: 1}, Op{Kind: PutKey, Key: "big", Value: make([]byte, maxKeptReads*2/3)})
	write := []Op{{Kind: GetKey, Span: KeySpan("big")}, {Kind: PutKey, Key: "k"}}
	kept, tooMuch := Ticket{Client: 1, Seq: 2}, Ticket{Client: 1, Seq: 3}
	l.run(kept, write...)
	l.run(tooMuch, write...)
	if a, b := l.run(kept, write...), l.run(tooMuch, write...); a.Status != OK || b.Status != ResultLost {
		t.Errorf("statuses %d and %d", a.Status, b.Status)
	}

	for client := range uint64(14) {
		out := l.run(Ticket{Client: 2 + client, Seq: 1, Since: l.index}, write...)
		if out.Status != OK || l.s.receipts.bytes > maxReceiptBytes {
			t.Fatalf("status %d with %d bytes of receipts", out.Status, l.s.receipts.bytes)
		}
	}

	l.reload()
	for _, when := range []string{"forgotten", "known again"} {
		if out := l.run(kept, write...); out.Status != StaleTicket {
			t.Errorf("a copy of a client that is %s: %+v", when, out)
		}
		if out := l.run(Ticket{Client: 1, Seq: l.index, Since: l.index}, write[1]); out.Status != OK {
			t.Errorf("its next write: %+v", out)
		}
	}
}

// A node that had its state from an older one lacks the runs, and has not diverged.
func TestRunsAreNotHashed(t *testing.T) {
	sums := map[[32]byte]string{}
	for _, keys := range [][2]string{{"a", "b"}, {"b", "a"}} {
		s := newTestState(t)
		runOne(t, s, 2, 1, 1, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: keys[0]}, {Kind: PutKey, Key: keys[1]}}}))
		sum, err := s.Freeze().Sum(func() error { return nil })
		sums[sum] += fmt.Sprint(s.liveVersion("a").Run(), err)
	}

	for _, runs := range sums {
		if runs != "0 <nil>1 <nil>" {
			t.Error(sums)
		}
	}
}
