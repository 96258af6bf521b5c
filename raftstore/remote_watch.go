package raftstore

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// Watch is [Store.Watch]. If the server is lost, the watch continues with another server, at the next revision, so no
// event is lost or repeated. If that revision has been compacted, the watch sends the keys that have changed since. It
// sends Reset only if one of its keys was deleted meanwhile, or if it loses that server too while it sends them.
//
// A snapshot whose revision is compacted may go on at a later one: after the loss of a server, and for a guest that
// takes long. The changes of the keys so far then come before Synced, which has the later revision.
func (r *Remote) Watch(ctx context.Context, keys Range, opts ...WatchOption) iter.Seq2[clusterparts.Event[KV], error] {
	return func(yield func(clusterparts.Event[KV], error) bool) {
		w := remoteWatch{listRequest: listRequest{keys: keys}, remote: r, yield: yield}
		defer w.endList()

		o, err := checkWatchArguments(keys, opts)
		if err == nil {
			w.read, err = collectReadOptions(o.read)
		}

		for err == nil {
			err = w.catchUp(ctx)
			if err == nil {
				err = w.followChanges(ctx, o.progressRequests)
			}
			if w.hasSent && errors.As(err, new(*CompactedError)) {
				err = nil
			}
		}

		if !w.isStopped {
			yield(clusterparts.Event[KV]{}, err)
		}
	}
}

// Relists returns how often this client's watches and caches have had Reset, and read their whole range again.
func (r *Remote) Relists() uint64 { return r.relists.Load() }

// remoteWatch alternates between callList, which is described in clientserver_list.go, and the history.
type remoteWatch struct {
	listRequest // what the consumer has
	remote      *Remote
	read        readOptions // for the first snapshot
	yield       func(clusterparts.Event[KV], error) bool

	list               *rpc.Call // nil unless a server keeps a view of the copy's revision
	isInDelta          bool      // the next Put belongs to a delta, and not to the snapshot
	isTorn             bool      // the consumer has a part of a delta, so its copy is of no revision
	hasSent, isStopped bool
}

func (w *remoteWatch) sendEvent(ctx context.Context, event clusterparts.Event[KV]) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	w.hasSent, w.isStopped = true, !w.yield(event, nil)
	if w.isStopped {
		return errEnough
	}
	return nil
}

func (w *remoteWatch) sendPut(ctx context.Context, kv KV) error {
	return w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Put, Key: kv.Key, Value: kv, Revision: kv.Mod})
}

// sendReset gives up the consumer's copy.
func (w *remoteWatch) sendReset(ctx context.Context) error {
	w.remote.relists.Add(1)
	w.listRequest, w.isTorn = listRequest{keys: w.keys}, false
	return w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Reset})
}

func (w *remoteWatch) endList() {
	if w.list != nil {
		w.list.Close()
		w.list = nil
	}
}

// nextRead returns the options for a new call. After the first event, any server will do that is not behind.
func (w *remoteWatch) nextRead() readOptions {
	if w.hasSent {
		return readOptions{mode: local}
	}
	return w.read
}

// catchUp gives the consumer a complete copy of a recent revision.
func (w *remoteWatch) catchUp(ctx context.Context) error {
	_, e := w.remote.newRead(callList, w.nextRead())
	err := w.remote.repeatCall(ctx, e, func(s *rpc.Session) error {
		err := w.requestRound(ctx, s, e)
		if err == nil {
			err = w.receiveRound(ctx)
		}
		if err != nil {
			w.endList()
		}
		return err
	})

	// compat: v0.8.0. A node of that release does not know the call, and so denies it to a guest.
	if errors.Is(err, ErrVersion) || errors.Is(err, ErrDenied) {
		return w.listByRange(ctx)
	}

	return err
}

func (w *remoteWatch) requestRound(ctx context.Context, s *rpc.Session, e effect) (err error) {
	w.isInDelta = true
	if w.list != nil {
		w.list.Nudge()
		return nil
	}

	if w.isTorn {
		if err := w.sendReset(ctx); err != nil {
			return err
		}
		w.isRepeated = true
	}
	if !w.isComplete && w.known.Keys == 0 {
		w.known.Rev, w.lastKey = 0, "" // there is nothing to go on with
	}

	request, _ := w.remote.newRead(callList, w.nextRead())
	request.listRequest(&w.listRequest)
	w.list, err = startCall(ctx, s, request, e)
	return err
}

var errRoundEnded = errors.New("the round has ended")

func (w *remoteWatch) receiveRound(ctx context.Context) error {
	_, err := receiveStream(ctx, w.list, func(message *wire) error {
		for len(message.in.B) > 0 {
			var event listEvent
			message.listEvent(&event)
			if err := message.finishReply(nil); err != nil {
				return err
			}
			if err := w.applyListEvent(ctx, &event); err != nil {
				return err
			}
		}

		if w.isComplete && !w.isInDelta {
			return errRoundEnded
		}
		return nil
	})

	if errors.Is(err, errRoundEnded) {
		return nil
	}
	return cmp.Or(err, clusterparts.ErrWatchEnded)
}

// applyListEvent updates the description of the copy, and passes the event on.
func (w *remoteWatch) applyListEvent(ctx context.Context, e *listEvent) error {
	switch e.op {
	case clusterparts.Reset:
		return w.sendReset(ctx)
	case clusterparts.Put:
		if w.isInDelta || e.kv.Key <= w.lastKey { // a guest gets deltas within its snapshot
			w.isTorn = true
		} else {
			w.known.Keys, w.lastKey = w.known.Keys+1, e.kv.Key
		}
		return w.sendPut(ctx, e.kv.clone()) // or one value would keep the whole message alive
	case clusterparts.Delete:
		w.isTorn = true
	case clusterparts.Progress:
		w.remote.noteRevision(e.kv.Mod)
		w.known = watch.Copy{Rev: e.kv.Mod, Keys: e.keys}
		w.isInDelta, w.isTorn, w.isRepeated = false, false, false
		if !w.isComplete {
			return nil
		}
	case clusterparts.Synced:
		w.isComplete = true
	}

	return w.sendEvent(ctx, clusterparts.Event[KV]{Op: e.op, Key: e.kv.Key, Revision: e.kv.Mod})
}

// listByRange is catchUp for a server without callList.
//
// compat: v0.8.0
func (w *remoteWatch) listByRange(ctx context.Context) error {
	if w.hasSent {
		if err := w.sendReset(ctx); err != nil {
			return err
		}
	}

	var sendErr error
	keys := 0
	at, err := w.remote.fetchRange(ctx, w.nextRead(), w.keys, func(kv KV) bool {
		keys++
		w.isTorn, sendErr = true, w.sendPut(ctx, kv)
		return sendErr == nil
	})
	if err := errors.Join(err, sendErr); err != nil {
		return err
	}

	w.known, w.isComplete, w.isTorn = watch.Copy{Rev: at, Keys: keys}, true, false
	return w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Synced, Revision: at})
}

// followChanges always ends with an error.
func (w *remoteWatch) followChanges(ctx context.Context, progressRequests <-chan struct{}) error {
	follower := feedFollower{
		request: historyRequest{keys: w.keys}, next: w.known.Rev + 1, progressRequests: progressRequests,
		onBegun: w.endList,
		deliver: func(batches []Batch) error { return w.sendBatches(ctx, batches) },
	}
	return w.remote.followHistory(ctx, &follower)
}

func (w *remoteWatch) sendBatches(ctx context.Context, batches []Batch) error {
	for _, b := range batches {
		for _, c := range b.Changes {
			event := clusterparts.Event[KV]{Op: c.Op, Key: c.KV.Key, Revision: b.Revision}
			if c.Op == clusterparts.Put {
				event.Value = c.KV.clone()
			}

			w.known.Count(c.KV.Version)
			if err := w.sendEvent(ctx, event); err != nil {
				return err
			}
		}

		w.known.Rev = max(w.known.Rev, b.Revision)
	}

	return w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Progress, Revision: w.known.Rev})
}

// History is [Store.History]. If the server is lost, History continues with another server, at the next revision.
func (r *Remote) History(ctx context.Context, keys Range, from Revision, opts ...WatchOption) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		var reported Revision
		deliver := func(batches []Batch) error {
			for _, b := range batches {
				if err := ctx.Err(); err != nil {
					return err
				}
				b.Revision = max(b.Revision, reported) // progress of a server that is behind the last one
				reported = b.Revision
				if !yield(b.clone(), nil) {
					return errEnough
				}
			}

			return nil
		}

		o, err := checkHistoryArguments(keys, from, opts)
		if err == nil {
			err = r.followHistory(ctx, &feedFollower{
				request: historyRequest{keys, o.filter}, next: from, progressRequests: o.progressRequests,
				deliver: deliver,
			})
		}

		if !errors.Is(err, errEnough) {
			yield(Batch{}, err)
		}
	}
}

func (kv KV) clone() KV {
	kv.Value = slices.Clone(kv.Value)
	return kv
}

func (b Batch) clone() Batch {
	b.Changes = slices.Clone(b.Changes)
	for i := range b.Changes {
		c := &b.Changes[i]
		c.KV = c.KV.clone()
		if c.Prev != nil {
			c.Prev = new(c.Prev.clone())
		}
	}
	return b
}
