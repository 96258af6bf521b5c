package mvcc

import "slices"

// Attempt is the outcome of an optimistic transaction that asks for priority. Its Then has only a nested transaction,
// whose conditions guard what the proposer has read. Its Else has only empty transactions, which every version accepts,
// and whose number is the request. Attempts are no part of the state.
type Attempt struct {
	Session uint64
	Client  uint64 // of its Ticket, or 0
	Request int    // the number of empty transactions
	IsLost  bool   // something that it had read has changed
	Reads   []Span
}

// Attempts returns the attempts of the last group. The slice is valid until the next ApplyGroup.
func (s *State) Attempts() []Attempt { return s.attempts }

// noteAttempt is called after o has been applied.
func (s *State) noteAttempt(session uint64, o *operation) {
	if o.kind != Transaction || !o.txn.asksForPriority() {
		return
	}

	inner := o.txn.Then[0].Txn
	a := Attempt{
		Session: session, Client: o.ticket.Client, Request: len(o.txn.Else),
		IsLost: o.txn.succeeded && !inner.succeeded,
	}
	for i := range inner.Conds {
		a.Reads = append(a.Reads, inner.Conds[i].Span)
	}
	s.attempts = append(s.attempts, a)
}

func (t *Txn) asksForPriority() bool {
	hasEffect := func(o Op) bool { return o.Kind != Nested || len(o.Txn.Then)+len(o.Txn.Else) > 0 }
	return len(t.Else) > 0 && len(t.Then) == 1 && t.Then[0].Kind == Nested && !slices.ContainsFunc(t.Else, hasEffect)
}
