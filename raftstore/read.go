package raftstore

import (
	"context"
	"iter"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// ReadOption sets the consistency of a read. By default a read is linearizable: it sees every write that was
// acknowledged, on any node, before it began. Passing more than one option is a *clusterparts.FieldError.
type ReadOption interface {
	WatchOption
	applyToRead(*readOptions)
}

type readOptions struct {
	mode readMode
	rev  Revision
	n    int // options given
}

type readMode uint8

const (
	linearizable readMode = iota
	local
	atRevision
	minRevision
)

type readOption func(*readOptions)

func (f readOption) applyToRead(o *readOptions)   { f(o) }
func (f readOption) applyToWatch(o *watchOptions) { o.read = append(o.read, f) }

// Local reads the local replica without contacting the leader. The result may be stale, for as long as the node is
// partitioned, but it is never older than what this node has shown before, even before a restart. A stale
// result includes keys whose [TTL] is over.
//
// Where the node cannot be sure of that, the read waits until the node has caught up with a leader once, and fails with
// ErrNoLeader if ctx ends first. That is so on a node with an empty directory, and after a crash in the midst of
// writes; [Stats.Synced] tells. To take whatever such a node has, use [AtRevision] with [Store.Revision].
func Local() ReadOption { return readModeOption(local, 0) }

// AtRevision reads the state at a revision, without contacting the leader if the local replica has it. Errors:
// [CompactedError] if the revision was compacted, ErrFuture if it does not exist yet.
func AtRevision(r Revision) ReadOption { return readModeOption(atRevision, r) }

// MinRevision is [Local], and also waits until the replica has reached a revision. Use it to see a write whose revision
// is known.
func MinRevision(r Revision) ReadOption { return readModeOption(minRevision, r) }

func readModeOption(m readMode, r Revision) ReadOption {
	return readOption(func(o *readOptions) { o.mode, o.rev = m, r; o.n++ })
}

func collectReadOptions(opts []ReadOption) (readOptions, error) {
	if len(opts) == 0 {
		return readOptions{}, nil // without an allocation
	}

	var o readOptions
	for _, f := range opts {
		if f == nil {
			return o, argumentError("ReadOption", "", "is nil")
		}
		f.applyToRead(&o)
	}

	switch {
	case o.n > 1:
		return o, argumentError("ReadOption", "", "Local, AtRevision and MinRevision exclude each other")
	case o.mode == atRevision && o.rev == 0:
		return o, argumentError("ReadOption", "AtRevision", "is 0; revisions begin at 1")
	}

	return o, nil
}

// viewForRead applies the options, and returns a view and the revision to read it at.
func (s *Store) viewForRead(ctx context.Context, opts []ReadOption) (*mvcc.View, Revision, error) {
	o, err := collectReadOptions(opts)
	if err != nil {
		return nil, 0, err
	}
	if s.life.isStopping() {
		return nil, 0, s.life.stopReason()
	}

	if o.mode == local || o.mode == minRevision {
		if err := s.node.replica.awaitSynced(ctx); err != nil {
			return nil, 0, err
		}
	}

	v := s.node.fsm.View()
	err = ctx.Err()
	switch {
	case o.mode == minRevision && err == nil:
		v, err = s.node.fsm.WaitRevision(ctx, s.life.stopping, o.rev)
		if err != nil && s.life.isStopping() {
			err = s.life.stopReason()
		}
	case o.mode == linearizable, o.mode == atRevision && o.rev > v.Rev:
		v, err = s.reads.linearizableView(ctx)
	}

	if err != nil {
		return nil, 0, err
	}

	at := v.Rev
	if o.mode == atRevision {
		at = o.rev
		if at > v.Rev {
			return nil, 0, ErrFuture
		}
	}

	return v, at, checkNotCompacted(v, at)
}

// checkNotCompacted fails if a view cannot be read at a revision. Callers check again after reading.
func checkNotCompacted(v *mvcc.View, at Revision) error {
	if oldest, ok := v.Readable(at); !ok {
		return &CompactedError{oldest}
	}
	return nil
}

// Get returns a key. Errors: ErrNotFound, and the errors of [Store.Range]; the key and the options are checked first.
func (s *Store) Get(ctx context.Context, key string, opts ...ReadOption) (KV, error) {
	if bad := mvcc.CheckKey(key); bad != "" {
		return KV{}, argumentError("Get", "key", bad)
	}
	v, at, err := s.viewOfKeys(ctx, opts, keySelection{key: key})
	if err != nil {
		return KV{}, err
	}
	return getFromView(v, at, key, false)
}

func getFromView(v *mvcc.View, at Revision, key string, keysOnly bool) (KV, error) {
	found := v.Get(key, at)
	if err := checkNotCompacted(v, at); err != nil {
		return KV{}, err
	}
	if !found.Exists() {
		return KV{}, &NotFoundError{key}
	}
	return copyKeyValue(found, keysOnly), nil
}

// Range yields the keys of a range in order, all at one revision. The last pair may be an error:
// *clusterparts.FieldError, [CompactedError], ErrFuture, ErrClockSkew, the reason why the store stopped, or ctx's
// error. ctx's error is joined with ErrNoLeader unless the read needs no leader (as a rule [Local] and [MinRevision],
// and [AtRevision] of a revision that this node has).
func (s *Store) Range(ctx context.Context, r Range, opts ...ReadOption) iter.Seq2[KV, error] {
	return func(yield func(KV, error) bool) {
		if err := r.validateForCall("Range"); err != nil {
			yield(KV{}, err)
			return
		}

		v, at, err := s.viewOfKeys(ctx, opts, keySelection{page: &r})
		if err != nil {
			yield(KV{}, err)
			return
		}

		if err := walkView(v, at, r, func(kv KV) bool { return yield(kv, nil) }); err != nil {
			yield(KV{}, err)
		}
	}
}

// walkView visits the keys of a range. Once visit has returned false there is no error.
func walkView(v *mvcc.View, at Revision, r Range, visit func(KV) bool) (err error) {
	n, stopped := 0, false
	v.Walk(r.toKeySpan(), at, r.Reverse, func(ver mvcc.Version) bool {
		if err = checkNotCompacted(v, at); err != nil {
			return false
		}
		n++
		stopped = !visit(copyKeyValue(ver, r.KeysOnly))
		return !stopped && (r.Limit <= 0 || n < r.Limit)
	})

	if err == nil && !stopped {
		err = checkNotCompacted(v, at)
	}

	return err
}

// Query reads a range as etcd does: see [Query]. Each call counts the whole range, whatever its Limit, so to page
// through keys use [Store.Range] with From and Limit. Errors: the same as for Range.
func (s *Store) Query(ctx context.Context, q Query, opts ...ReadOption) (Page, error) {
	a, rev, err := s.runQuery(ctx, &q, opts)
	if err != nil {
		return Page{}, err
	}
	p := Page{KVs: make([]KV, len(a.Read)), Count: a.Count, More: a.More, Revision: rev}
	for i, ver := range a.Read {
		p.KVs[i] = copyKeyValue(ver, q.KeysOnly)
	}
	return p, nil
}

// runQuery leaves the result in the store's memory. It also returns the store's revision.
func (s *Store) runQuery(ctx context.Context, q *Query, opts []ReadOption) (mvcc.QueryResult, Revision, error) {
	t := Txn{Then: []Op{{Kind: GetKey, Query: q}}}
	e, err := t.validateAndConvert()
	if err != nil {
		return mvcc.QueryResult{}, 0, err
	}

	v, at, err := s.viewOfKeys(ctx, opts, keySelection{keys: &q.Range})
	if err != nil {
		return mvcc.QueryResult{}, 0, err
	}

	return v.Query(e.Then[0].Span, at, q.Limit, q.Reverse, e.Then[0].Query), v.Rev, nil
}

// Count returns the number of keys in a range, ignoring Limit. Errors: the same as for [Store.Range].
func (s *Store) Count(ctx context.Context, r Range, opts ...ReadOption) (int, error) {
	if err := r.validateForCall("Count"); err != nil {
		return 0, err
	}

	v, at, err := s.viewOfKeys(ctx, opts, keySelection{keys: &r})
	if err != nil {
		return 0, err
	}

	sp := r.toKeySpan()
	if at == v.Rev && sp == (mvcc.Span{Inf: true}) {
		return v.Keys, nil
	}

	n := 0
	v.Walk(sp, at, false, func(mvcc.Version) bool { n++; return true })
	return n, checkNotCompacted(v, at)
}

// Holds reports whether all conditions hold at one revision, as a [Txn] would decide it. Unlike a Txn, Holds is a read,
// and does not go through the log. Errors: the same as for [Store.Get].
func (s *Store) Holds(ctx context.Context, conds []Cond, opts ...ReadOption) (bool, error) {
	e, err := (&Txn{If: conds}).validateAndConvert()
	if err != nil {
		return false, err
	}

	v, at, err := s.viewOfKeys(ctx, opts, keySelection{txn: e})
	if err != nil {
		return false, err
	}

	holds := true
	for i := 0; i < len(e.Conds) && holds; i++ {
		if e.Conds[i].Field == mvcc.Unchanged {
			return false, argumentError("Holds", "conds", "has a condition that Update has made for itself")
		}
		if err := ctx.Err(); err != nil { // each condition may cover the whole store
			return false, err
		}
		holds = v.Holds(&e.Conds[i], at)
	}

	if err := checkNotCompacted(v, at); err != nil {
		return false, err
	}

	return holds, nil
}

// Revision returns the revision of the local replica. While [Local] reads wait, it may be lower than before a restart.
func (s *Store) Revision() Revision { return s.node.fsm.View().Rev }

// WaitRevision blocks until the local replica has reached a revision and serves [Local] reads; with 0, only until it
// serves them. Errors: the reason why the store stopped, or ctx's error, with ErrNoLeader if it does not serve them.
func (s *Store) WaitRevision(ctx context.Context, r Revision) error {
	_, _, err := s.viewForRead(ctx, []ReadOption{MinRevision(r)})
	return err
}
