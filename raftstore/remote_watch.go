package raftstore

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Watch is [Store.Watch]. If the server is lost, the watch continues with another server, at the next revision, so no
// event is lost or repeated. The watch sends Reset only if that revision has been compacted.
func (r *Remote) Watch(ctx context.Context, keys Range, opts ...WatchOption) iter.Seq2[clusterparts.Event[KV], error] {
	return func(yield func(clusterparts.Event[KV], error) bool) {
		o, err := checkWatchArguments(keys, opts)
		var read readOptions
		if err == nil {
			read, err = collectReadOptions(o.read)
		}

		w := remoteWatch{remote: r, keys: keys, progressRequests: o.progressRequests, yield: yield}
		for err == nil {
			err = w.followFromSnapshot(ctx, read)
			if w.hasSent && errors.As(err, new(*CompactedError)) {
				err, read = w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Reset}), readOptions{mode: local}
			}
		}

		if !w.isStopped {
			yield(clusterparts.Event[KV]{}, err)
		}
	}
}

type remoteWatch struct {
	remote             *Remote
	keys               Range
	progressRequests   <-chan struct{}
	yield              func(clusterparts.Event[KV], error) bool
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

// followFromSnapshot always ends with an error.
func (w *remoteWatch) followFromSnapshot(ctx context.Context, read readOptions) error {
	var sendErr error
	at, err := w.remote.fetchRange(ctx, read, w.keys, func(kv KV) bool {
		sendErr = w.sendEvent(ctx, clusterparts.Event[KV]{
			Op:       clusterparts.Put,
			Key:      kv.Key,
			Value:    kv,
			Revision: kv.Mod,
		})
		return sendErr == nil
	})

	if err := errors.Join(err, sendErr); err != nil {
		return err
	}
	if err := w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Synced, Revision: at}); err != nil {
		return err
	}

	return w.remote.followHistory(ctx, historyRequest{keys: w.keys}, at+1, w.progressRequests,
		func(batches []Batch) error {
			for _, b := range batches {
				for _, c := range b.Changes {
					event := clusterparts.Event[KV]{Op: c.Op, Key: c.KV.Key, Revision: b.Revision}
					if c.Op == clusterparts.Put {
						event.Value = c.KV.clone()
					}
					if err := w.sendEvent(ctx, event); err != nil {
						return err
					}
				}

				at = max(at, b.Revision)
			}

			return w.sendEvent(ctx, clusterparts.Event[KV]{Op: clusterparts.Progress, Revision: at})
		})
}

// History is [Store.History]. If the server is lost, History continues with another server, at the next revision.
func (r *Remote) History(ctx context.Context, keys Range, from Revision, opts ...WatchOption) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		var reported Revision
		o, err := checkHistoryArguments(keys, from, opts)
		if err == nil {
			err = r.followHistory(ctx, historyRequest{keys, o.filter}, from, o.progressRequests,
				func(batches []Batch) error {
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
