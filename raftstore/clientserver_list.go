package raftstore

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// callList brings a client's watch to a revision from which it can follow the history. The reply comes in rounds. The
// first has what the request says is missing:
//
//	Reset, if the node cannot tell what has changed in the watcher's copy; or else the delta of that copy
//	Progress, with the revision and the number of keys that the copy has now
//	the keys that the watcher has yet to get and Synced, unless its snapshot is complete
//
// The node then keeps that revision's view, until the client ends the call because it follows the history. If it finds
// the history compacted, it nudges the call, and the next round is another delta and Progress.
//
// A guest cannot make the node keep one view for long. So its snapshot moves on to a newer view now and then. If its
// revision is compacted by then, the delta of the keys so far and Progress come before the next key.

// listRequest describes the copy that a watcher has. A new watcher has a snapshot that is incomplete, without keys.
type listRequest struct {
	keys       Range
	known      watch.Copy // without a View
	isComplete bool       // the watcher has had Synced
	lastKey    string     // of an incomplete snapshot
	isRepeated bool       // the watcher has dropped an earlier copy
}

func (w *wire) listRequest(l *listRequest) {
	w.keyRange(&l.keys)
	wireNumber(w, &l.known.Rev)
	wireNumber(w, &l.known.Keys)
	w.flag(&l.isComplete)
	w.text(&l.lastKey)
	w.flag(&l.isRepeated)
}

// listEvent is an event in the reply to callList.
type listEvent struct {
	op   clusterparts.Op
	kv   KV  // its Mod is the revision of the event
	keys int // with Progress
}

func (w *wire) listEvent(e *listEvent) {
	wireNumber(w, &e.op)
	w.keyValue(&e.kv)
	if e.op == clusterparts.Progress {
		wireNumber(w, &e.keys)
	}
}

const (
	// guestListHold is how long a guest can make the node keep a view between two rounds.
	guestListHold = time.Minute
	// guestViewAge is when a guest's snapshot moves on to a newer view. That must be well before the node closes the
	// connection, because only the old view tells which keys were deleted.
	guestViewAge = 20 * time.Second
)

// listSender serves one callList.
type listSender struct {
	listRequest
	call        *clientCall
	viewTakenAt time.Time // of the copy's View
	message     wire
	err         error // of the first send that failed
}

func (c *clientCall) serveList(ctx context.Context) error {
	s := listSender{call: c, message: wire{sendsExpiry: c.reply.sendsExpiry}}
	opts := c.takeReadOptions()
	c.args.listRequest(&s.listRequest)
	_, invalid := checkWatchArguments(s.keys, nil)
	if err := errors.Join(c.authorizeRead(s.keys), invalid); err != nil {
		return err
	}

	v, at, err := c.store.viewOfKeys(ctx, opts, keySelection{keys: &s.keys, isWatched: true})
	if err == nil {
		err = c.checkByReplica(ctx)
	}
	if err != nil {
		return err
	}
	if at < s.known.Rev {
		return ErrFuture
	}

	s.viewTakenAt = time.Now()
	s.sendFirstRound(ctx, v, at)
	for nudges := c.Nudges(); s.err == nil; {
		s.err = s.sendNextRound(ctx, nudges)
	}
	return s.err
}

// sendFirstRound gets the view and the revision that the read options have selected.
func (s *listSender) sendFirstRound(ctx context.Context, v *mvcc.View, at Revision) {
	if s.known.Rev >= v.Floor {
		s.known.View = v
	}

	switch {
	case s.known.Rev == 0:
		s.known, s.lastKey = watch.Copy{Rev: at, View: v}, ""
	case !s.isComplete && s.known.View != nil: // the snapshot goes on at its revision
	case !s.isComplete && !s.keys.toKeySpan().Contains(s.lastKey), !s.sendDelta(v):
		s.send(listEvent{op: clusterparts.Reset})
		s.known, s.lastKey = watch.Copy{Rev: at, View: v}, ""
		s.isComplete, s.isRepeated = false, true
	}

	if s.isRepeated {
		s.call.store.node.fsm.Hub.Relists.Add(1)
	}

	s.sendProgress()
	for !s.isComplete && s.err == nil {
		s.sendMissingKeys()
		if !s.isComplete && s.err == nil {
			s.renewView(ctx)
		}
	}

	s.flush()
}

// splitSpan returns the part of the range that the copy covers, and the part that an incomplete snapshot lacks.
func (s *listSender) splitSpan() (covered, missing mvcc.Span) {
	whole := s.keys.toKeySpan()
	if s.isComplete {
		return whole, mvcc.Span{}
	}

	missing = whole
	missing.Lo = max(whole.Lo, s.lastKey+"\x00")
	return mvcc.Span{Lo: whole.Lo, Hi: missing.Lo}, missing
}

// sendMissingKeys completes the snapshot, unless a send fails or a guest's view gets too old.
func (s *listSender) sendMissingKeys() {
	_, missing := s.splitSpan()
	isCut := false
	s.known.View.Walk(missing, s.known.Rev, false, func(ver mvcc.Version) bool {
		s.known.Keys++
		isCut = !s.sendPut(ver) || s.call.guest != nil && time.Since(s.viewTakenAt) >= guestViewAge
		if isCut {
			s.lastKey = ver.Key()
		}
		return !isCut
	})

	if !isCut {
		s.isComplete = true
		s.send(listEvent{op: clusterparts.Synced, kv: KV{Mod: s.known.Rev}})
	}
}

// renewView lets go of the copy's view for the newest one. An incomplete snapshot keeps its revision if that can still
// be read. Otherwise the copy advances.
func (s *listSender) renewView(ctx context.Context) {
	v := s.call.store.node.fsm.View()
	s.err = errors.Join(s.call.checkByReplica(ctx), s.call.authorizeRead(s.keys))
	if s.err != nil {
		return
	}

	s.viewTakenAt = time.Now()
	s.call.RenewPatience()
	if !s.isComplete && s.known.Rev >= v.Floor {
		s.known.View = v
		return
	}

	s.sendDelta(v) // the copy has a view
	s.sendProgress()
}

// sendNextRound waits until the client asks for it.
func (s *listSender) sendNextRound(ctx context.Context, nudges <-chan struct{}) error {
	var limit <-chan time.Time
	if s.call.guest != nil {
		limit = time.After(guestListHold)
	}

	select {
	case <-nudges:
	case <-limit:
		return errElsewhere
	case <-s.call.store.life.stopping:
		return s.call.store.life.stopReason()
	case <-ctx.Done():
		return ctx.Err()
	}

	s.renewView(ctx)
	s.flush()
	return s.err
}

// sendDelta advances the copy to v, and reports whether that was possible.
func (s *listSender) sendDelta(v *mvcc.View) bool {
	covered, _ := s.splitSpan()
	delta, ok := s.known.Advance(covered, v)
	for i := 0; i < len(delta.Puts) && s.err == nil; i++ {
		s.sendPut(delta.Puts[i])
	}
	for _, key := range delta.Deleted {
		s.send(listEvent{op: clusterparts.Delete, kv: KV{Key: key, Mod: v.Rev}})
	}
	return ok
}

func (s *listSender) sendPut(ver mvcc.Version) (ok bool) {
	s.send(listEvent{op: clusterparts.Put, kv: copyKeyValue(ver, s.keys.KeysOnly)})
	return s.err == nil
}

func (s *listSender) sendProgress() {
	s.send(listEvent{op: clusterparts.Progress, kv: KV{Mod: s.known.Rev}, keys: s.known.Keys})
}

// send leaves the event in the message, so that the last event of a round is in its last message.
func (s *listSender) send(e listEvent) {
	if len(s.message.out) >= rangeMessageBytes {
		s.sendMessage()
	}
	s.message.listEvent(&e)
}

func (s *listSender) sendMessage() {
	if s.err == nil {
		s.err = s.call.Send(s.message.out)
	}
	s.message.out = s.message.out[:0]
}

// flush ends a round.
func (s *listSender) flush() {
	s.sendMessage()
	s.message.out = nil
}
