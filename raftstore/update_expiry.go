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

	firstUnchecked KV // the admitted key that expires first, by whose expiry the local clock has gone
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
	if r.err != nil || kv.Expires.IsZero() {
		return r.err == nil
	}

	if kv.Expires.After(r.began) {
		if r.firstUnchecked.Key == "" || kv.Expires.Before(r.firstUnchecked.Expires) {
			r.firstUnchecked = KV{Key: kv.Key, Expires: kv.Expires}
		}
		return true
	}
	return r.check(kv)
}

// checkClock asks the store about the key that expires first. If that is not due, none is, whatever the local clock.
func (r *unexpiredReader) checkClock() {
	if r.err == nil && r.firstUnchecked.Key != "" {
		r.check(&r.firstUnchecked)
	}
}

func (r *unexpiredReader) check(kv *KV) (isUnexpired bool) {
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
		put.detaches = put.detaches || !namesNone || t.defaults.lease == 0
		if namesNone && t.defaults.keyLifetime == (keyLifetime{}) {
			put.NoTTL = !t.readKey(put.Key, true).Expires.IsZero()
		}
		return
	}

	if namesNone || put.KeepTTL && earlier.TTL != 0 {
		put.setLifetime(keyLifetime{ttl: earlier.TTL, keepTTL: earlier.KeepTTL, noTTL: earlier.NoTTL})
	}
	if earlier.Kind == PutKey && !put.detaches {
		put.detaches = earlier.detaches
		if earlier.Lease != 0 {
			put.setLifetime(keyLifetime{lease: earlier.Lease})
		}
	}
}
