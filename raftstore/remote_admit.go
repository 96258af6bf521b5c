package raftstore

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
)

// clientGates keep a client from asking more of its link and its server than they deliver. A client needs gates of its
// own, because the server cannot see what is stuck in the link. Each gate's calls stall for reasons of their own: local
// reads go on without a leader, and reads without a disk.
type clientGates struct {
	writes, reads, localReads *admission.Gate

	replyBytes [callCount + 1]atomic.Int64 // a moving average for each kind of read
	shed       atomic.Uint64               // here or by a server
}

func newClientGates() *clientGates {
	return &clientGates{
		writes: admission.New(maxWindow), reads: admission.New(maxWindow), localReads: admission.New(maxWindow),
	}
}

// reportBase passes on what a status call has measured.
func (g *clientGates) reportBase(d time.Duration) {
	g.writes.ReportBase(d)
	g.reads.ReportBase(d)
	g.localReads.ReportBase(d)
}

// Shed returns how many calls have ended with ErrOverloaded.
func (r *Remote) Shed() uint64 { return r.gates.shed.Load() }

// enterGate waits until a call may begin. If the client has no server, the error says why.
func (r *Remote) enterGate(ctx context.Context, gate *admission.Gate, work admission.Work) (admission.Pass, error) {
	pass, err := enterGate(ctx, gate, work)
	switch {
	case err == nil:
		return pass, nil
	case errors.Is(err, ErrOverloaded):
		r.gates.shed.Add(1)
		return pass, err
	}

	if s, cause := r.sessions.Current(ctx); s == nil { // ctx has ended, so this does not wait
		return pass, cmp.Or(r.life.errIfStopping(), wrapErrors(ErrNoLeader, cause))
	}
	return pass, err
}

// readPass is a read's place in a gate. The zero value has none.
type readPass struct {
	admission.Pass
	gate       *admission.Gate
	replyBytes *atomic.Int64
}

// admitRead waits until a read may begin. A read's cost is its reply, so it counts as much as recent ones of its kind.
func (r *Remote) admitRead(ctx context.Context, call byte, o readOptions) (readPass, error) {
	p := readPass{gate: r.gates.localReads, replyBytes: &r.gates.replyBytes[call]}
	switch {
	case o.mode == linearizable:
		p.gate = r.gates.reads
	case o.rev > r.Revision(): // it may wait for that revision as long as it likes
		return readPass{}, nil
	}

	var err error
	p.Pass, err = r.enterGate(ctx, p.gate, admission.Work{Bytes: int(p.replyBytes.Load())})
	return p, err
}

// leave gives the place up, unless that has been done. reply has been read as far as its error, if it has come.
func (p *readPass) leave(reply *wire, err error) {
	if p.gate == nil {
		return
	}

	usual, hasReply := p.replyBytes.Load(), reply != nil && reply.in.B != nil
	switch {
	case hasReply:
		p.replyBytes.Store(usual + (int64(len(reply.in.B))-usual)/4)
	case errors.Is(err, context.DeadlineExceeded): // replies that are all too late would never show their size
		p.replyBytes.Store(min(2*usual+1, minWindow))
	}

	p.gate.Leave(p.Pass, hasReply)
	p.gate = nil
}

// callRead is callServer for a read whose reply is one message. addArguments follows the options.
func (r *Remote) callRead(ctx context.Context, call byte, o readOptions, addArguments func(*wire)) (*wire, error) {
	pass, err := r.admitRead(ctx, call, o)
	if err != nil {
		return readWire(nil), err
	}

	request, e := r.newRead(call, o)
	addArguments(request)
	reply, err := r.callServer(ctx, e, request)
	pass.leave(reply, err)
	return reply, err
}
