package raftstore

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// newRead begins the request of a read. A local read asks for what this client has seen, which a new server may not
// have yet.
func (r *Remote) newRead(call byte, o readOptions) (*wire, effect) {
	if o.mode == local || o.mode == minRevision {
		o.mode, o.rev = minRevision, max(o.rev, r.Revision())
	}
	request := newRequest(call)
	request.readOptions(&o)
	if o.mode == minRevision {
		return request, waitsOnReplica
	}
	return request, readsFromLeader
}

// Get is [Store.Get].
func (r *Remote) Get(ctx context.Context, key string, opts ...ReadOption) (KV, error) {
	if bad := mvcc.CheckKey(key); bad != "" {
		return KV{}, argumentError("Get", "key", bad)
	}
	o, err := collectReadOptions(opts)
	if err != nil {
		return KV{}, err
	}
	kv, _, err := r.fetchKey(ctx, o, key, false)
	return kv, err
}

// fetchKey also returns the revision that it has read, with ErrNotFound too.
func (r *Remote) fetchKey(
	ctx context.Context, o readOptions, key string, keysOnly bool,
) (kv KV, at Revision, err error) {
	reply, err := r.callRead(ctx, callGet, key, o, func(request *wire) {
		request.text(&key)
		request.flag(&keysOnly)
	})
	wireNumber(reply, &at)
	reply.keyValue(&kv)
	r.noteRevision(at)
	return kv, at, reply.finishReply(err)
}

// Range is [Store.Range]. If the server is lost, Range continues with another server, at the same revision.
func (r *Remote) Range(ctx context.Context, keys Range, opts ...ReadOption) iter.Seq2[KV, error] {
	return func(yield func(KV, error) bool) {
		err := keys.validateForCall("Range")
		var o readOptions
		if err == nil {
			o, err = collectReadOptions(opts)
		}
		if err == nil {
			_, err = r.fetchRange(ctx, o, keys, func(kv KV) bool { return yield(kv, nil) })
		}

		if err != nil {
			yield(KV{}, err)
		}
	}
}

var errEnough = errors.New("the consumer has stopped")

// fetchRange returns the revision that it has read. Once visit has returned false there is no error.
func (r *Remote) fetchRange(
	ctx context.Context, o readOptions, keys Range, visit func(KV) bool,
) (at Revision, err error) {
	span := keys.toKeySpan()

	var pass readPass
	if err := r.admitRead(ctx, &pass, callRange, span.Lo, o); err != nil {
		return 0, err
	}
	defer func() { pass.finish(err) }()

	keys.Prefix, keys.From, keys.To = "", span.Lo, span.Hi
	takeKeys := func(message *wire) error {
		wireNumber(message, &at)
		r.noteRevision(at)
		for len(message.in.B) > 0 {
			var kv KV
			message.keyValue(&kv)
			if message.in.Err != nil {
				break
			}

			kv.Value = slices.Clone(kv.Value) // or one value would keep the whole message alive
			if !visit(kv) || keys.Limit == 1 {
				return errEnough
			}

			o = readOptions{mode: atRevision, rev: at}
			keys.skipThrough(kv.Key)
		}

		return message.finishReply(nil)
	}

	_, e := r.newRead(callRange, o)
	err = r.repeatCall(ctx, e, func(s *rpc.Session) error {
		request, _ := r.newRead(callRange, o)
		request.keyRange(&keys)

		call, err := startCall(ctx, s, request, e)
		if err != nil {
			return err
		}
		defer call.Close()

		last, err := receiveStream(ctx, call, func(message *wire) error { return pass.consume(message, takeKeys) })
		if err != nil {
			return err
		}

		return pass.consume(last, takeKeys)
	})

	if errors.Is(err, errEnough) {
		err = nil
	}

	return at, err
}

// skipThrough leaves what follows a key in a range without Prefix, whose Limit is not 1.
func (r *Range) skipThrough(key string) {
	r.Limit = max(r.Limit-1, 0)
	if r.Reverse {
		r.To = key
	} else {
		r.From = key + "\x00"
	}
}

// Query is [Store.Query].
func (r *Remote) Query(ctx context.Context, q Query, opts ...ReadOption) (Page, error) {
	t := Txn{Then: []Op{{Kind: GetKey, Query: &q}}}
	if _, err := t.validateAndConvert(); err != nil {
		return Page{}, err
	}

	o, err := collectReadOptions(opts)
	if err != nil {
		return Page{}, err
	}

	reply, err := r.callRead(ctx, callQuery, q.Prefix+q.From, o, func(request *wire) { request.query(&q) })
	page := Page{KVs: []KV{}}
	reply.page(&page)
	if err := reply.finishReply(err); err != nil {
		return Page{}, err
	}

	r.noteRevision(page.Revision)
	return page, nil
}

// Count is [Store.Count].
func (r *Remote) Count(ctx context.Context, keys Range, opts ...ReadOption) (n int, err error) {
	if err := keys.validateForCall("Count"); err != nil {
		return 0, err
	}

	o, err := collectReadOptions(opts)
	if err != nil {
		return 0, err
	}

	reply, err := r.callRead(ctx, callCount, "", o, func(request *wire) { request.keyRange(&keys) })
	var rev Revision
	wireNumber(reply, &n)
	wireNumber(reply, &rev)
	r.noteRevision(rev)
	return n, reply.finishReply(err)
}

func (r *Remote) fetchRevision(ctx context.Context, o readOptions) (at Revision, err error) {
	request, e := r.newRead(callRevision, o)
	reply, err := r.callServer(ctx, e, request)
	wireNumber(reply, &at)
	r.noteRevision(at)
	return at, reply.finishReply(err)
}

// WaitReady blocks until a node has served this client a linearizable read. The error says why each server has failed.
func (r *Remote) WaitReady(ctx context.Context) error {
	_, err := r.fetchRevision(ctx, readOptions{})
	return err
}

// WaitRevision is [Store.WaitRevision] on the node that serves this client.
func (r *Remote) WaitRevision(ctx context.Context, rev Revision) error {
	_, err := r.fetchRevision(ctx, readOptions{mode: minRevision, rev: rev})
	return err
}

// Put is [Store.Put].
func (r *Remote) Put(ctx context.Context, key string, value []byte, opts ...WriteOption) (Revision, error) {
	return writeSingleKey(ctx, r, "Put", PutKey, key, value, opts)
}

// Delete is [Store.Delete].
func (r *Remote) Delete(ctx context.Context, key string, opts ...WriteOption) (Revision, error) {
	return writeSingleKey(ctx, r, "Delete", DeleteKey, key, nil, opts)
}

// DeleteRange is [Store.DeleteRange].
func (r *Remote) DeleteRange(ctx context.Context, keys Range, opts ...WriteOption) (int, Revision, error) {
	return deleteRange(ctx, r, keys, opts)
}

// Txn is [Store.Txn].
func (r *Remote) Txn(ctx context.Context, t Txn) (TxnResult, error) {
	var result TxnResult
	reply, err := r.sendTxn(ctx, callTxn, &t)
	reply.txnResult(&result)
	if err := reply.finishReply(err); err != nil {
		return TxnResult{}, err
	}
	r.noteRevision(result.Revision)
	return result, nil
}

func (r *Remote) commitWrite(ctx context.Context, t *Txn) (outcome writeOutcome, err error) {
	reply, err := r.sendTxn(ctx, callWrite, t)
	reply.commitResponse(&outcome)
	r.noteRevision(outcome.rev)
	markFence(err, t.If)
	return outcome, reply.finishReply(err)
}

func (r *Remote) sendTxn(ctx context.Context, call byte, t *Txn) (*wire, error) {
	if _, err := t.validateAndConvert(); err != nil {
		return readWire(nil), err
	}
	if err := checkSize(t.measure().valueBytes, rpc.MaxRequest); err != nil {
		return readWire(nil), err
	}

	work := t.work()
	requestBytes := work.Bytes
	encode := func() *wire {
		request := newRequest(call)
		request.reserveRoom(requestBytes)
		request.transaction(t)
		return request
	}
	if call != callTxn || len(t.Then) == 0 {
		return r.callWrite(ctx, work, encode)
	}

	// What a transaction reads takes the link's time too.
	size := r.gates.replies.of(call, t.Then[0].Key)
	work.Bytes += size.estimate()
	reply, err := r.callWrite(ctx, work, encode)
	if err == nil {
		size.record(reply.size)
	} else if errors.Is(err, ErrUnknownOutcome) {
		size.recordTimeout(0)
	}
	return reply, err
}

// Update is [Store.Update]. Each read of f is a call to the server. If a read fails, Update returns that error,
// whatever f does.
func (r *Remote) Update(ctx context.Context, f func(*Tx) error, opts ...WriteOption) (Revision, error) {
	return runUpdate(ctx, r, f, opts)
}

func (r *Remote) beginReads(ctx context.Context, _ bool) (revisionReader, error) {
	return &remoteReader{remote: r, ctx: ctx}, nil
}

// remoteReader takes its revision from its first read, which saves a round trip.
type remoteReader struct {
	remote *Remote
	ctx    context.Context // of the call of Update
	at     readOptions
	err    error
}

func (r *remoteReader) noteRead(at Revision, err error) {
	r.err = err
	if err == nil {
		r.at = readOptions{mode: atRevision, rev: at}
	}
}

func (r *remoteReader) readError() error { return r.err }

func (r *remoteReader) moveTo(at Revision) { r.noteRead(at, nil) }

func (r *remoteReader) readRevision() Revision {
	if r.at.rev == 0 && r.err == nil {
		r.noteRead(r.remote.fetchRevision(r.ctx, r.at))
	}
	return r.at.rev
}

func (r *remoteReader) readKey(key string, keysOnly bool) KV {
	if r.err != nil {
		return KV{}
	}
	kv, at, err := r.remote.fetchKey(r.ctx, r.at, key, keysOnly)
	if errors.Is(err, ErrNotFound) {
		err = nil
	}
	r.noteRead(at, err)
	return kv
}

func (r *remoteReader) walkRange(keys Range, visit func(KV) bool) {
	if r.readRevision() == 0 || r.err != nil {
		return
	}
	if _, err := r.remote.fetchRange(r.ctx, r.at, keys, visit); err != nil {
		// visit may have recorded an error of its own.
		r.err = err
	}
}
