package raftstore

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// errExpiredMeanwhile makes Update run its function again, at a later revision.
var errExpiredMeanwhile = errors.New("raftstore: a key has expired since the transaction's revision")

// unexpiredReader hides the keys from Update that are due, but that its revision still has. The local clock only
// selects the keys to check; a linearizable read decides.
type unexpiredReader struct {
	revisionReader
	host  host
	ctx   context.Context // of the call of Update
	began time.Time       // likewise, so that keys that keep expiring cannot starve it
	err   error
}

func (r *unexpiredReader) readError() error { return cmp.Or(r.err, r.revisionReader.readError()) }

func (r *unexpiredReader) readKey(key string, keysOnly bool) KV {
	if kv := r.revisionReader.readKey(key, keysOnly); r.admit(&kv) {
		return kv
	}
	return KV{}
}

func (r *unexpiredReader) walkRange(keys Range, visit func(KV) bool) {
	r.revisionReader.walkRange(keys, func(kv KV) bool { return r.admit(&kv) && visit(kv) })
}

func (r *unexpiredReader) admit(kv *KV) bool {
	if r.err != nil || kv.Expires.IsZero() || kv.Expires.After(r.began) {
		return r.err == nil
	}

	current, err := r.host.Get(r.ctx, kv.Key)
	if errors.Is(err, ErrNotFound) || err == nil && !current.Expires.Equal(kv.Expires) {
		err = errExpiredMeanwhile
	}
	r.err = err
	return err == nil
}

// followEarlierWrite gives a put the lifetime that an earlier write of its key in the transaction has left, as far as
// it names none. After a deletion, only the put's own conditions make it depend on the key, as in [Store.Put].
func (t *Tx) followEarlierWrite(put *Op, conds []Cond) {
	earlier, namesNone := t.writes[put.Key], put.lifetime() == (keyLifetime{})
	if earlier.Kind == DeleteKey && !testsKey(conds, put.Key) {
		put.detaches = true
		if namesNone && t.defaults.keyLifetime == (keyLifetime{}) {
			put.NoTTL = !t.readKey(put.Key, true).Expires.IsZero()
		}
		return
	}

	if namesNone {
		put.setLifetime(keyLifetime{ttl: earlier.TTL, keepTTL: earlier.KeepTTL, noTTL: earlier.NoTTL})
	}
	if earlier.Kind == PutKey && !put.detaches {
		put.detaches = earlier.detaches
		if earlier.Lease != 0 {
			put.setLifetime(keyLifetime{lease: earlier.Lease})
		}
	}
}
