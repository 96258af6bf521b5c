package raftstore

import (
	"cmp"
	"context"
	"errors"
	"slices"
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

// impliedLifetime returns the lifetime of a put that names none, and replaces an earlier write of the transaction.
// After a deletion, only the put's own conditions make it depend on the key, as in [Store.Put].
func (t *Tx) impliedLifetime(key string, conds []Cond) keyLifetime {
	testsKey := func(c Cond) bool { return c.span().Contains(key) }

	earlier := t.writes[key]
	if earlier.Kind == DeleteKey && t.lifetime == (keyLifetime{}) && !slices.ContainsFunc(conds, testsKey) {
		return keyLifetime{noTTL: !t.readKey(key, true).Expires.IsZero()}
	}
	return keyLifetime{ttl: earlier.TTL, keepTTL: earlier.KeepTTL, noTTL: earlier.NoTTL}
}
