package raftstore

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// LeaderOf returns the leader of the named election, or the holder of the named lock. The zero Leader means that there
// is none. A leader that has crashed is reported until its [HoldTTL] is over. Errors: the same as for [Store.Range].
func (s *Store) LeaderOf(ctx context.Context, name string, opts ...ReadOption) (Leader, error) {
	return readLeader(ctx, s.queryLeader, name, opts)
}

// LeaderOf is [Store.LeaderOf].
func (r *Remote) LeaderOf(ctx context.Context, name string, opts ...ReadOption) (Leader, error) {
	return readLeader(ctx, r.queryLeader, name, opts)
}

// Observe yields the leader of the named election: first from a linearizable read, then whenever the leader or its
// value changes in the local replica. So a node that is cut off yields nothing new, whereas [Store.LeaderOf] fails.
// Brief intermediate states may be skipped, but never the latest. The zero Leader means that there is no leader. Tokens
// never decrease. The last pair is an error: ctx's error, or an error of [Store.Watch].
func (s *Store) Observe(ctx context.Context, name string) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		queue := s.lockQueues.Open(name) // so that it lasts from one query to the next
		defer queue.Close()

		o := leaderObserver{query: leaderQuery{name: name}, yield: yield}
		if err := o.follow(ctx, s.queryLeader); err != nil {
			yield(Leader{}, err)
		}
	}
}

// Observe is [Store.Observe].
func (r *Remote) Observe(ctx context.Context, name string) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		o := leaderObserver{query: leaderQuery{name: name}, yield: yield}
		if err := o.follow(ctx, r.queryLeader); err != nil {
			yield(Leader{}, err)
		}
	}
}

// leaderQuery asks for the key of an election's leader.
type leaderQuery struct {
	read []ReadOption
	name string
	// With wait, the response comes once the key's revisions differ from these, which are 0 for no leader.
	wait        bool
	create, mod Revision
}

// leaderQuery follows the read options.
func (w *wire) leaderQuery(q *leaderQuery) {
	w.text(&q.name)
	w.flag(&q.wait)
	wireNumber(w, &q.create)
	wireNumber(w, &q.mod)
}

// leaderSource returns the leader's key, or the zero KV, and the revision that it has read.
type leaderSource func(context.Context, leaderQuery) (KV, Revision, error)

func readLeader(ctx context.Context, source leaderSource, name string, opts []ReadOption) (Leader, error) {
	if name == "" {
		return Leader{}, argumentError("LeaderOf", "name", "is required")
	}
	key, _, err := source(ctx, leaderQuery{read: opts, name: name})
	return Leader{key.Create, key.Value}, err
}

// leaderObserver is one run of Observe. Its methods return nil once yield has returned false.
type leaderObserver struct {
	query    leaderQuery // the next one
	yield    func(Leader, error) bool
	reported *Leader
}

func (o *leaderObserver) follow(ctx context.Context, source leaderSource) error {
	if o.query.name == "" {
		return argumentError("Observe", "name", "is required")
	}

	for {
		key, at, err := source(ctx, o.query)
		if err != nil || !o.reportIfChanged(Leader{key.Create, key.Value}) {
			return err
		}
		o.query.read = []ReadOption{MinRevision(at)}
		o.query.wait, o.query.create, o.query.mod = true, key.Create, key.Mod
	}
}

func (o *leaderObserver) reportIfChanged(l Leader) (wantsMore bool) {
	if o.reported != nil && o.reported.Token == l.Token && bytes.Equal(o.reported.Value, l.Value) {
		return true
	}
	o.reported = &Leader{l.Token, bytes.Clone(l.Value)}
	return o.yield(l, nil)
}

func (s *Store) queryLeader(ctx context.Context, q leaderQuery) (KV, Revision, error) {
	queue := s.lockQueues.Open(q.name)
	defer queue.Close()

	for {
		v, at, err := s.viewForRead(ctx, q.read)
		if err != nil {
			return KV{}, 0, err
		}

		// The queue knows only the newest revision. That suits an observer, but a read may have asked for another.
		newest, holder := queue.Holder()
		if q.wait {
			at = newest.Rev
		} else if at != newest.Rev {
			holder = lock.Holder(v, at, q.name)
		}

		var key KV
		if holder.Exists() {
			key = copyKeyValue(holder, false)
		}
		if !q.wait || key.Create != q.create || key.Mod != q.mod {
			return key, at, nil
		}

		if err := s.awaitLeaderChange(ctx, q.name, key, at); err != nil {
			return KV{}, 0, err
		}
		q.read = []ReadOption{MinRevision(at + 1)}
	}
}

// awaitLeaderChange returns once a write after a revision may have changed the leader, whose key may be the zero KV.
func (s *Store) awaitLeaderChange(ctx context.Context, name string, leader KV, after Revision) error {
	affectsLeader := func(written, _ mvcc.Version) (_ bool, size int) {
		isAhead := leader.Create == 0 || written.Create() <= leader.Create
		return written.HasKey(leader.Key) || isAhead && lock.IsContender(written, name), 0
	}

	keys := s.newSubscription(Range{Prefix: lock.Prefix(name)}, watchOptions{})
	err := watch.StreamHistory(ctx, keys, after+1, watch.HistoryFilter{}, affectsLeader,
		func(_ Revision, affects []bool) bool { return !slices.Contains(affects, true) })
	if errors.As(err, new(*watch.CompactedError)) {
		return nil
	}
	return err
}

func (c *clientCall) serveLeader(ctx context.Context) error {
	q := leaderQuery{read: c.takeReadOptions()}
	c.args.leaderQuery(&q)
	keys := Range{Prefix: lock.Prefix(q.name)}
	if err := c.authorizeRead(keys); err != nil {
		return err
	}

	key, at, err := c.store.queryLeader(ctx, q)
	if err == nil {
		err = c.checkByReplica(ctx)
	}
	if err == nil && q.wait { // a guest may have lost its permission meanwhile
		err = c.authorizeRead(keys)
	}
	if err != nil {
		return err
	}

	wireNumber(&c.reply, &at)
	c.reply.keyValue(&key)
	return nil
}

func (r *Remote) queryLeader(ctx context.Context, q leaderQuery) (key KV, at Revision, err error) {
	read, err := collectReadOptions(q.read)
	if err != nil {
		return KV{}, 0, err
	}

	request, e := r.newRead(callLeader, read)
	request.leaderQuery(&q)
	reply := readWire(nil)
	err = r.repeatCall(ctx, e, func(s *rpc.Session) error {
		return exchange(ctx, s, e, request, reply)
	})

	wireNumber(reply, &at)
	reply.keyValue(&key)
	r.noteRevision(at)
	if err := reply.finishReply(err); err != nil || key.Key == "" {
		return KV{}, at, err
	}
	return key, at, nil
}
