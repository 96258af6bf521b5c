package raftstore

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// clientGates keep a client from asking more of its link and its server than they deliver. A client needs gates of its
// own, because the server cannot see what is stuck in the link. Each gate's calls stall for reasons of their own: local
// reads go on without a leader, and reads without a disk.
type clientGates struct {
	writes, reads, localReads *admission.Gate

	replies replySizes
	shed    atomic.Uint64 // here or by a server
}

func newClientGates() *clientGates {
	return &clientGates{
		writes: admission.New(maxWindow), reads: admission.New(maxWindow), localReads: admission.New(maxWindow),
	}
}

// reportBase tells the gates what a status call has measured since the last time, if anything.
func (r *Remote) reportBase() {
	base := r.sessions.TakeBase()
	if base == nil {
		return
	}
	r.gates.writes.ReportBase(*base)

	base.Sync = 0
	r.gates.reads.ReportBase(*base)
	r.gates.localReads.ReportBase(*base)
}

// Shed returns how many calls have ended with ErrOverloaded.
func (r *Remote) Shed() uint64 { return r.gates.shed.Load() + r.life.shedUpdates.Load() }

// enterGate waits until a call may begin. If the client has no server, the error says why.
func (r *Remote) enterGate(ctx context.Context, gate *admission.Gate, work admission.Work) (admission.Pass, error) {
	if gate.MayPause() {
		r.reportBase()
	}

	pass, err := enterGate(ctx, gate, work)
	switch {
	case err == nil:
		r.reportBase() // only now, since the gate judges the report by the bytes that it lets be in flight
		return pass, nil
	case r.life.isStopping():
		return pass, r.life.stopReason()
	case errors.Is(err, ErrOverloaded):
		r.gates.shed.Add(1)
		return pass, err
	}

	if s, cause := r.sessions.Current(ctx); s == nil { // ctx has ended, so this does not wait
		return pass, wrapErrors(ErrNoLeader, cause)
	}
	return pass, err
}

// leaveWriteGate frees a write's place. unanswered is the session that has not even responded to the write's
// cancellation, if any. The request is then still in the link, and keeps its place until a later call has got through.
func (r *Remote) leaveWriteGate(pass admission.Pass, err error, unanswered *rpc.Session) {
	gate := r.gates.writes
	if errors.Is(err, ErrOverloaded) {
		r.gates.shed.Add(1)
		gate.Leave(pass, admission.Rejected)
		return
	}

	isWatched := unanswered != nil && r.life.goUnlessStopping(func() {
		result := admission.Stuck
		if _, err := unanswered.AskStatus(r.life.ctx, 0); err != nil {
			result = admission.Failed
		}
		gate.Leave(pass, result)
	})
	if !isWatched {
		gate.Leave(pass, resultOf(isOutcome(err)))
	}
}

// replySizes remembers how large replies have been, by a hash of what was read. A read's cost is its reply, and a small
// read must not count as large because others are.
type replySizes struct {
	byKey [64]atomic.Int32
	usual atomic.Int32
}

var replySeed = maphash.MakeSeed()

// replySize is the entry of one read.
type replySize struct{ own, usual *atomic.Int32 }

func (s *replySizes) of(call byte, key string) replySize {
	return replySize{&s.byKey[(maphash.String(replySeed, key)+uint64(call))%uint64(len(s.byKey))], &s.usual}
}

func (s replySize) estimate() int { return int(s.own.Load()) }

func (s replySize) record(bytes int) {
	size := int32(min(bytes, maxGatedReply))
	s.own.Store((cmp.Or(s.own.Load(), size) + size) / 2)
	s.usual.Store((3*s.usual.Load() + size) / 4)
}

// recordTimeout raises the estimate, since replies that are all too late would never show their size.
func (s replySize) recordTimeout(received int) {
	s.record(max(2*s.estimate(), int(s.usual.Load()), received, 1))
}

// maxGatedReply is the most that a reply counts for. A longer range gives up its place, and shares the link.
const maxGatedReply = 1 << 20

// readPass is a read's place in a gate. The zero value has none.
type readPass struct {
	admission.Pass
	gate     *admission.Gate
	size     replySize
	received int // bytes
	hasLeft  atomic.Bool
}

// admitRead waits until a read of this key, or of a range that begins with it, may begin.
func (r *Remote) admitRead(ctx context.Context, p *readPass, call byte, key string, o readOptions) (err error) {
	gate := r.gates.localReads
	switch {
	case o.mode == linearizable:
		gate = r.gates.reads
	case o.rev > r.Revision(): // it may wait for that revision as long as it likes
		return nil
	}

	p.size = r.gates.replies.of(call, key)
	p.Pass, err = r.enterGate(ctx, gate, admission.Work{Bytes: p.size.estimate()})
	if err == nil {
		p.gate = gate
	}
	return err
}

func (p *readPass) leave(result admission.Result) {
	if p.gate != nil && !p.hasLeft.Swap(true) {
		p.gate.Leave(p.Pass, result)
	}
}

// finish is called when the read has ended.
func (p *readPass) finish(err error) {
	switch {
	case p.gate == nil:
	case errors.Is(err, context.DeadlineExceeded):
		p.size.recordTimeout(p.received)
		p.leave(admission.Failed)
	case p.received > 0:
		p.size.record(p.received)
		p.leave(admission.Delivered)
	default:
		p.leave(admission.Failed)
	}
}

// consume runs the consumer of one message of a range. The range gives up its place if the consumer takes its time: it
// is then not the link that is slow, and the consumer may be waiting for a read of its own.
func (p *readPass) consume(message *wire, consumer func(*wire) error) error {
	const patience = 10 * time.Millisecond

	p.received += message.size
	if p.received > maxGatedReply {
		p.leave(admission.Delivered)
	}
	if p.gate != nil && !p.hasLeft.Load() {
		defer time.AfterFunc(patience, func() { p.leave(admission.Delivered) }).Stop()
	}
	return consumer(message)
}

// callRead is callServer for a read whose reply is one message. addArguments follows the options.
func (r *Remote) callRead(
	ctx context.Context, call byte, key string, o readOptions, addArguments func(*wire),
) (*wire, error) {
	var pass readPass
	if err := r.admitRead(ctx, &pass, call, key, o); err != nil {
		return readWire(nil), err
	}

	request, e := r.newRead(call, o)
	addArguments(request)
	reply, err := r.callServer(ctx, e, request)
	pass.received = reply.size
	pass.finish(err)
	return reply, err
}
