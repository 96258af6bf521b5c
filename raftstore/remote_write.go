package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// ticketBook numbers a client's writes, and knows which of them it still waits for.
type ticketBook struct {
	mu     sync.Mutex
	client uint64
	last   uint64
	open   []uint64 // ascending
}

func (b *ticketBook) issue(since uint64) mvcc.Ticket {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.last++
	if b.last == 1 {
		b.client = rand.Uint64()
	}
	b.open = append(b.open, b.last)
	return mvcc.Ticket{Client: b.client, Seq: b.last, Oldest: b.open[0], Since: since}
}

// retire lets the store drop the ticket's receipt, and ignore copies of the write that are still under way.
func (b *ticketBook) retire(t mvcc.Ticket) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i, isOpen := slices.BinarySearch(b.open, t.Seq); isOpen {
		b.open = slices.Delete(b.open, i, i+1)
	}
}

// remoteWrite is a write on its way through one server after the other.
type remoteWrite struct {
	remote         *Remote
	request, reply *wire
	ticket         mvcc.Ticket
	isInDoubt      bool         // a copy with this ticket may have been applied, or may be yet
	unanswered     *rpc.Session // see leaveWriteGate
}

// callWrite is callServer for a call that changes the store. It sends the call again until a server has told its
// outcome. The request is encoded only once it is admitted, so a call that waits holds no copy of its data.
func (r *Remote) callWrite(ctx context.Context, work admission.Work, encode func() *wire) (*wire, error) {
	pass, err := r.enterGate(ctx, r.gates.writes, work)
	if err != nil {
		return readWire(nil), err
	}

	w := remoteWrite{remote: r, request: encode(), reply: readWire(nil)}
	err = r.repeatCall(ctx, changesStore, func(s *rpc.Session) error {
		err := w.send(ctx, s)
		if w.reply.size == 0 && ctx.Err() != nil && !errors.Is(err, rpc.ErrNotBegun) {
			w.unanswered = s
		}
		return err
	})
	r.leaveWriteGate(pass, err, w.unanswered)

	r.tickets.retire(w.ticket)
	if w.isInDoubt && errors.Is(err, ErrTooLarge) { // not wrapped: it would say that nothing was written
		return w.reply, fmt.Errorf("%w: when it was sent again: %s", ErrUnknownOutcome, err.Error())
	}
	if w.isInDoubt && !errors.Is(err, ErrUnknownOutcome) { // err is only about the last copy
		err = wrapErrors(ErrUnknownOutcome, cmp.Or(r.life.errIfStopping(), ctx.Err(), err))
	}
	return w.reply, err
}

// callSmallWrite is callWrite for a request of a few bytes.
func (r *Remote) callSmallWrite(ctx context.Context, work admission.Work, request *wire) (*wire, error) {
	return r.callWrite(ctx, work, func() *wire { return request })
}

func (w *remoteWrite) send(ctx context.Context, s *rpc.Session) error {
	since := s.TicketsSince()
	switch {
	case since == 0 && w.isInDoubt:
		return errElsewhere // the server is behind
	// stored: v0.2.0. Until a log of that release has switched its version, a lost server leaves the outcome unknown.
	case since == 0:
		return exchange(ctx, s, changesStore, w.request, w.reply)
	case !w.isInDoubt:
		w.remote.tickets.retire(w.ticket)
		w.ticket = w.remote.tickets.issue(since)
	}

	request := wire{out: append(make([]byte, 0, 48+len(w.request.out)), callOnce)}
	request.ticket(&w.ticket)
	request.out = append(request.out, w.request.out[0]&^callWantsExpiry)
	request.out = append(request.out, w.request.out[1:]...)

	err := exchange(ctx, s, changesStore, &request, w.reply)
	switch {
	case isOutcome(err):
		w.isInDoubt = false
	case errors.Is(err, errStaleTicket) && !w.isInDoubt:
		wireNumber(w.reply, &since)
		s.AdvanceTickets(since)
		return errElsewhere
	case errors.Is(err, ErrUnknownOutcome) && !errors.Is(err, errResultLost) && !errors.Is(err, ErrDiskFull):
		w.isInDoubt = true
		return errElsewhere
	case errors.Is(err, ErrOverloaded) && w.isInDoubt: // that holds only for this copy
		return errElsewhere
	}

	return err
}

// isOutcome reports whether the result of a write comes from the state machine, and so holds for all its copies.
func isOutcome(err error) bool {
	if err == nil {
		return true
	}
	isStatus := func(status error) bool { return errors.Is(err, status) }
	statuses := []error{
		ErrConflict, ErrNoLease, ErrLeaseTaken, ErrNotFound, ErrQuota, ErrFuture, ErrNotNumber, ErrOverflow,
		ErrResultTooLarge,
	}
	return slices.ContainsFunc(statuses, isStatus) || errors.As(err, new(*CompactedError))
}

// settleWrite finds out what the server knows of a write whose reply has not come.
func settleWrite(ctx context.Context, call *rpc.Call, cause error) (message []byte, err error) {
	if err = cause; ctx.Err() != nil {
		call.Cancel()
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelGrace)
		defer cancel()
		message, _, err = call.Receive(grace)
	}

	if err != nil && !errors.Is(err, rpc.ErrNotBegun) {
		err = ErrUnknownOutcome
	}

	return message, err
}
