package mvcc

// Attempt is the outcome of an optimistic transaction: one that only wraps a nested transaction, whose conditions guard
// what its proposer has read. It is no part of the state.
type Attempt struct {
	Index   uint64 // of its log entry
	Session uint64
	Client  uint64 // of its Ticket, or 0
	IsLost  bool   // something that it had read has changed
	Reads   []Span // if IsLost, only the first that has changed
}

// Attempts returns the attempts of the last group. The slice is valid until the next ApplyGroup.
func (s *State) Attempts() []Attempt { return s.attempts }

// noteAttempt is called after o has been applied.
func (s *State) noteAttempt(index, session uint64, o *operation) {
	if o.kind != Transaction || len(o.txn.Then) != 1 || o.txn.Then[0].Kind != Nested {
		return
	}

	inner := o.txn.Then[0].Txn
	if len(inner.Conds) == 0 || len(inner.Else) > 0 {
		return
	}

	a := Attempt{Index: index, Session: session, Client: o.ticket.Client, IsLost: o.txn.succeeded && !inner.succeeded}
	for i := range inner.Conds {
		if !a.IsLost || i == inner.failedCond {
			a.Reads = append(a.Reads, inner.Conds[i].Span)
		}
	}
	s.attempts = append(s.attempts, a)
}
