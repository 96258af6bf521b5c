package state

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// ErrSecretLocked means that a Secret is encrypted with a key that this program does not have. A client has no keys. A
// node that has just joined gets the keys as soon as a node that has them is up. After a restore, see
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/pods.md.
var ErrSecretLocked = keyring.ErrLocked

// Secrets is the table of Secrets, by namespace/name. Any node or client can write a Secret, but only nodes can read
// Secrets. The methods are like the methods of a table.Table, are safe for concurrent use, and return the errors of the
// store.
type Secrets struct {
	store table.Store
	rows  sealedRows
	key   keyring.PrivateKey
}

// sealedRows is a *table.Table[sealedSecret], which importers need not compile.
type sealedRows interface {
	rowTable
	Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error)
}

func newSecrets(f tableFactory) *Secrets {
	rows := dropObjects(newTable(f, schema.Secrets, func(_ *raftstore.Tx, _ string, _, _ *json.RawMessage) error {
		return nil
	}))
	return &Secrets{store: f.store, rows: rows, key: keyring.FromSeed(f.secretKey)}
}

// Prefix returns the prefix of the table's keys in the store.
func (t *Secrets) Prefix() string { return schema.Secrets }

func (t *Secrets) update(ctx context.Context, f func(*raftstore.Tx) error) (raftstore.Revision, error) {
	if !isStore(t.store) {
		return 0, schema.ErrNoStore
	}
	return t.store.Update(ctx, f)
}

// Put creates or replaces a Secret. The options are those of the store's Put. Errors: joined *clusterparts.FieldErrors.
func (t *Secrets) Put(
	ctx context.Context, key string, s Secret, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.update(ctx, func(tx *raftstore.Tx) error { return t.PutTx(tx, key, s, opts...) })
}

// PutTx is Put in a transaction.
func (t *Secrets) PutTx(tx *raftstore.Tx, key string, s Secret, opts ...raftstore.WriteOption) error {
	if err := validation.NameFromKey("Secret", key, &s.Namespace, &s.Name); err != nil {
		return err
	}
	if err := s.Validate(); err != nil {
		return err
	}

	ring, err := keyring.ReadTx(tx)
	if err != nil {
		return err
	}

	row := sealedSecret{Labels: s.Labels, Annotations: s.Annotations, Type: s.Type, Immutable: s.Immutable}
	packed := packValues(s.Data)
	if row.Type == "Opaque" {
		row.Type = ""
	}

	var old sealedSecret
	if kv, err := tx.Get(schema.Secrets + key); err == nil && json.Unmarshal(kv.Value, &old) == nil {
		was, err := t.unseal(ring, key, old)
		switch same := err == nil && bytes.Equal(was, packed); {
		case old.Type != row.Type:
			return &clusterparts.FieldError{
				Object: "Secret " + key,
				Path:   "type",
				Reason: "cannot change; delete the Secret first",
			}
		case old.Immutable && !(same && row.Immutable):
			return errImmutable("Secret", key)
		case same:
			row.Status = old.Status
		}
	}

	if row.Status.Sealed == nil {
		if err := t.ensureKey(tx, &ring); err != nil {
			return err
		}
		row.Status.Version = rand.Text()[:10]
		if err := row.seal(ring, key, packed); err != nil {
			return err
		}
	}

	if err := row.sealLastApplied(key); err != nil {
		return err
	}

	tx.Put(schema.Secrets+key, row.encode(), opts...)
	return nil
}

// ensureKey makes a new key unless somebody is known to have the current one. After a restore nobody may.
func (t *Secrets) ensureKey(tx *raftstore.Tx, ring *keyring.Ring) error {
	if own := t.key.Public(); ring.Current().Copies[own] != nil || own == "" && ring.IsHeldTx(tx) {
		return nil
	}
	return t.addKey(tx, ring)
}

func (t *Secrets) addKey(tx *raftstore.Tx, ring *keyring.Ring) error {
	nodes := ring.NodesTx(tx, t.key)
	if err := ring.Add(append(nodes, t.key.Public())); err != nil {
		return err
	}
	tx.Put(schema.Keyring, ring.Encode())
	return nil
}

func (s *sealedSecret) seal(ring keyring.Ring, key string, packed []byte) (err error) {
	s.Status.Key = ring.Current().Public
	s.Status.Sealed, err = keyring.Seal(s.Status.Key, "secret "+key, packed)
	return err
}

// sealLastApplied moves that annotation into the status, whose Key is set.
func (s *sealedSecret) sealLastApplied(key string) (err error) {
	text, has := s.Annotations[lastApplied]
	s.Status.LastApplied = nil
	if has {
		s.Annotations = maps.Clone(s.Annotations)
		delete(s.Annotations, lastApplied)
		s.Status.LastApplied, err = keyring.Seal(s.Status.Key, "last applied "+key, []byte(text))
	}
	return err
}

// unsealLastApplied leaves out an annotation that is damaged, since the values are of use without it.
func (t *Secrets) unsealLastApplied(ring keyring.Ring, key string, row *sealedSecret) {
	if row.Status.LastApplied == nil {
		return
	}

	private, err := ring.Unlock(row.Status.Key, t.key)
	if err != nil {
		return
	}

	if text, err := private.Open("last applied "+key, row.Status.LastApplied); err == nil {
		all := map[string]string{lastApplied: string(text)}
		maps.Copy(all, row.Annotations)
		row.Annotations = all
	}
}

func (s *sealedSecret) encode() []byte {
	data, _ := json.Marshal(s) // plain fields
	return data
}

func (t *Secrets) unseal(ring keyring.Ring, key string, row sealedSecret) ([]byte, error) {
	private, err := ring.Unlock(row.Status.Key, t.key)
	if err != nil {
		return nil, err
	}
	return private.Open("secret "+key, row.Status.Sealed)
}

func (t *Secrets) openRow(ring keyring.Ring, kv raftstore.KV) (table.Row[Secret], error) {
	key := strings.TrimPrefix(kv.Key, schema.Secrets)
	var row struct {
		sealedSecret
		Opened *Secret `json:"opened"` // only in a worker's share
	}
	var s Secret

	var packed []byte
	err := json.Unmarshal(kv.Value, &row)
	if err == nil && row.Opened != nil {
		return table.Row[Secret]{Key: key, Value: *row.Opened, Revision: kv.Mod, Expires: kv.Expires}, nil
	}
	if err == nil {
		packed, err = t.unseal(ring, key, row.sealedSecret)
	}

	if err == nil {
		s.Data, err = unpackValues(packed)
	}

	if errors.Is(err, ErrSecretLocked) {
		return table.Row[Secret]{}, fmt.Errorf("%w: %s", err, key)
	}
	if err != nil {
		return table.Row[Secret]{}, &table.DecodeError{Key: kv.Key, Revision: kv.Mod, Err: err}
	}

	t.unsealLastApplied(ring, key, &row.sealedSecret)
	s.Namespace, s.Name, _ = strings.Cut(key, "/")
	s.Labels = row.Labels
	s.Annotations = row.Annotations
	s.Type = row.Type
	s.Immutable = row.Immutable
	return table.Row[Secret]{Key: key, Value: s, Revision: kv.Mod, Expires: kv.Expires}, nil
}

// Get returns a Secret. Errors: raftstore.ErrNotFound, [ErrSecretLocked], a *table.DecodeError.
func (t *Secrets) Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (table.Row[Secret], error) {
	if !isStore(t.store) {
		return table.Row[Secret]{}, schema.ErrNoStore
	}

	kv, err := t.store.Get(ctx, schema.Secrets+key, opts...)
	for err == nil {
		var stored raftstore.KV
		stored, err = t.store.Get(ctx, schema.Keyring, opts...)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			break
		}

		ring, _ := keyring.Decode(stored.Value) // a damaged one has no key
		row, openErr := t.openRow(ring, kv)
		if !errors.Is(openErr, ErrSecretLocked) {
			return row, openErr
		}

		read := kv.Mod // a rotation may have come between the two reads
		kv, err = t.store.Get(ctx, kv.Key, opts...)
		if err == nil && kv.Mod == read {
			err = openErr
		}
	}

	return table.Row[Secret]{}, err
}

// GetTx is Get in a transaction.
func (t *Secrets) GetTx(tx *raftstore.Tx, key string) (table.Row[Secret], error) {
	kv, err := tx.Get(schema.Secrets + key)
	if err != nil {
		return table.Row[Secret]{}, err
	}
	ring, err := keyring.ReadTx(tx)
	if err != nil {
		return table.Row[Secret]{}, err
	}
	return t.openRow(ring, kv)
}

// GetFrom is Get for a caller that reads the store's keys itself, all at one revision.
func (t *Secrets) GetFrom(get func(key string) (raftstore.KV, bool), key string) (table.Row[Secret], error) {
	kv, found := get(schema.Secrets + key)
	if !found {
		return table.Row[Secret]{}, &raftstore.NotFoundError{Key: schema.Secrets + key}
	}
	stored, _ := get(schema.Keyring)
	ring, _ := keyring.Decode(stored.Value) // a damaged one has no key
	return t.openRow(ring, kv)
}

// Delete removes a Secret. Deleting a missing Secret is not an error. Running pods keep the values that they already
// have.
func (t *Secrets) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.rows.Delete(ctx, key, opts...)
}

// DeleteTx is Delete in a transaction.
func (t *Secrets) DeleteTx(tx *raftstore.Tx, key string) error { return t.rows.DeleteTx(tx, key) }

// All yields all Secrets at one revision, sorted by key. Any error ends the sequence, including the error of a Secret
// that cannot be read.
func (t *Secrets) All(ctx context.Context, opts ...raftstore.ReadOption) iter.Seq2[table.Row[Secret], error] {
	return func(yield func(table.Row[Secret], error) bool) {
		if !isStore(t.store) {
			yield(table.Row[Secret]{}, schema.ErrNoStore)
			return
		}

		var ring keyring.Ring
		for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: schema.SecretsAndKeyring}, opts...) {
			var row table.Row[Secret]
			if err == nil && kv.Key == schema.Keyring { // it comes first
				ring, _ = keyring.Decode(kv.Value)
				continue
			}
			if err == nil {
				row, err = t.openRow(ring, kv)
			}

			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// Watch watches the table (see clusterparts.Watch). A version of a Secret that cannot be read is left out until it
// becomes readable.
func (t *Secrets) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[Secret], error] {
	return func(yield func(clusterparts.Event[Secret], error) bool) {
		if !isStore(t.store) {
			yield(clusterparts.Event[Secret]{}, schema.ErrNoStore)
			return
		}

		var ring keyring.Ring
		locked := map[string]raftstore.KV{}
		send := func(kv raftstore.KV, rev raftstore.Revision) bool {
			row, err := t.openRow(ring, kv)
			delete(locked, kv.Key)
			if err != nil {
				locked[kv.Key] = kv
				return true
			}

			return yield(clusterparts.Event[Secret]{
				Op:       clusterparts.Put,
				Key:      row.Key,
				Value:    row.Value,
				Revision: rev,
			}, nil)
		}

		for ev, err := range t.store.Watch(ctx, raftstore.Range{Prefix: schema.SecretsAndKeyring}) {
			more := true
			switch {
			case err == nil && ev.Key == schema.Keyring:
				ring, _ = keyring.Decode(ev.Value.Value)
				for _, key := range slices.Sorted(maps.Keys(locked)) {
					more = more && send(locked[key], ev.Revision)
				}
			case err == nil && ev.Op == clusterparts.Put:
				more = send(ev.Value, ev.Revision)
			default:
				delete(locked, ev.Key)
				if ev.Op == clusterparts.Reset {
					clear(locked)
				}
				more = yield(clusterparts.Event[Secret]{
					Op:       ev.Op,
					Key:      strings.TrimPrefix(ev.Key, schema.Secrets),
					Revision: ev.Revision,
				}, err)
			}

			if !more {
				return
			}
		}
	}
}

// RotateKey encrypts all Secrets with a new key, and removes the earlier keys. Only the nodes that have a row get the
// new key. Call RotateKey on a node, for instance after another node was forgotten. Pods are not affected. Backups and
// the store's log still hold data that the earlier keys decrypt.
//
// RotateKey can be interrupted and repeated at any point. A Secret that this node cannot read keeps its key, and the
// error then matches [ErrSecretLocked].
func (t *Secrets) RotateKey(ctx context.Context) error {
	if isStore(t.store) && t.key.Public() == "" {
		return ErrSecretLocked
	}

	_, err := t.update(ctx, func(tx *raftstore.Tx) error {
		ring, err := keyring.ReadTx(tx)
		if err != nil {
			return err
		}
		return t.addKey(tx, &ring)
	})
	if err != nil {
		return err
	}

	var skipped error
	for _, prefix := range sealedPrefixes {
		for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: prefix}) {
			if err == nil {
				_, err = t.update(ctx, func(tx *raftstore.Tx) error { return t.resealTx(tx, kv.Key) })
			}
			if errors.Is(err, ErrSecretLocked) {
				skipped = err
			} else if err != nil {
				return err
			}
		}
	}

	_, err = t.update(ctx, dropUnusedKeys)
	return errors.Join(skipped, err)
}

var sealedPrefixes = []string{schema.Secrets, schema.Private}

func (t *Secrets) resealTx(tx *raftstore.Tx, storeKey string) error {
	key := strings.TrimPrefix(storeKey, schema.Secrets)
	var row sealedSecret

	kv, err := tx.Get(storeKey)
	if err != nil || json.Unmarshal(kv.Value, &row) != nil {
		return nil //nolint:nilerr // it is gone, or has nothing to encrypt
	}

	ring, err := keyring.ReadTx(tx)
	if err != nil || row.Status.Key == ring.Current().Public {
		return err
	}

	packed, err := t.unseal(ring, key, row)
	if err != nil {
		return fmt.Errorf("%w: %s", ErrSecretLocked, key)
	}

	t.unsealLastApplied(ring, key, &row)
	if err := errors.Join(row.seal(ring, key, packed), row.sealLastApplied(key)); err != nil {
		return err
	}

	var opts []raftstore.WriteOption
	if kv.Lease != 0 {
		opts = append(opts, raftstore.OnLease(kv.Lease))
	}

	tx.Put(storeKey, row.encode(), opts...)
	return nil
}

func dropUnusedKeys(tx *raftstore.Tx) error {
	ring, err := keyring.ReadTx(tx)
	if err != nil {
		return err
	}

	used := map[string]bool{ring.Current().Public: true}
	for _, prefix := range sealedPrefixes {
		for kv := range tx.Range(raftstore.Range{Prefix: prefix}) {
			var row struct{ Status struct{ Key string } }
			if json.Unmarshal(kv.Value, &row) == nil {
				used[row.Status.Key] = true
			}
		}
	}

	ring.Keys = slices.DeleteFunc(ring.Keys, func(k keyring.Key) bool { return !used[k.Public] })
	tx.Put(schema.Keyring, ring.Encode())
	return nil
}
