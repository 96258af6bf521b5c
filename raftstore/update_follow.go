package raftstore

import (
	"errors"
	"time"
)

// keyFollower is a function that waits for the final state of a key.
type keyFollower struct {
	key string
	f   func(KV) error
}

// ForKey runs f, which prepares a write of key, and returns its error. Within f, [Tx.AfterPut] refers to that key. A
// table calls its Admit this way.
func (t *Tx) ForKey(key string, f func() error) error {
	outer := t.subject
	defer func() { t.subject = outer }()

	t.subject = key
	return f()
}

// AfterPut lets other keys live as long as the key of the enclosing [Tx.ForKey], whose options are not known yet. When
// the function of Update has returned, f gets that key as the transaction leaves it, with its Lease and an estimate of
// Expires, and without its value and revisions. f may read and write through the Tx, and its puts take no lease or TTL
// from the options of Update. An error of f fails Update. f is not called if the key will be absent, or outside ForKey.
func (t *Tx) AfterPut(f func(KV) error) {
	if t.subject != "" {
		t.followers = append(t.followers, keyFollower{t.subject, f})
	}
}

// finishWrites gives the puts the lifetime of Update's options, and then calls the functions of AfterPut. conds are
// the conditions of Update.
func (t *Tx) finishWrites(conds []Cond) error {
	for key, w := range t.writes {
		if w.Kind == PutKey && t.takesDefaults(&w) {
			w.setLifetime(t.defaults.keyLifetime)
			w.detaches = w.detaches || t.defaults.replacesLease()
			t.writes[key] = w
		}
	}
	t.defaults = writeOptions{}

	t.keepLeases(conds)
	if len(t.followers) > 0 {
		defer t.keepLeases(conds) // for their puts
	}

	for i := 0; i < len(t.followers); i++ { // a function may add others
		kv, err := t.finalState(t.followers[i].key)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}

		if err := t.followers[i].f(kv); err != nil {
			return err
		}
	}

	return nil
}

func (t *Tx) finalState(key string) (KV, error) {
	kv, err := t.Get(key)
	final := KV{Key: key, Lease: kv.Lease, Expires: kv.Expires}

	switch w, isWritten := t.writes[key]; {
	case !isWritten || final.Lease != 0 || w.NoTTL:
	case w.TTL != 0:
		final.Expires = time.Now().Add(w.TTL)
	case w.KeepTTL || t.readSet[key]:
		final.Expires = t.readKey(key, true).Expires
	}

	return final, err
}
