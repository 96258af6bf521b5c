package state

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// PutPrivateTx stores a value that is only for the programs of servers, such as the key of a CA, under any name. The
// value is encrypted like a Secret, but is not a Secret: no pod can name it, no worker gets it, and no list shows it.
func (t *Secrets) PutPrivateTx(tx *raftstore.Tx, name string, value []byte) error {
	var row sealedSecret
	ring, err := keyring.ReadTx(tx)
	if err == nil {
		err = t.ensureKey(tx, &ring)
	}
	if err == nil {
		err = row.seal(ring, schema.Private+name, value)
	}

	if err == nil {
		tx.Put(schema.Private+name, row.encode())
	}

	return err
}

// GetPrivate returns a value that [Secrets.PutPrivateTx] has stored. Errors: the errors of [Secrets.Get];
// [ErrSecretLocked] also if the key is rotated during the call.
func (t *Secrets) GetPrivate(ctx context.Context, name string, opts ...raftstore.ReadOption) ([]byte, error) {
	if !isStore(t.store) {
		return nil, schema.ErrNoStore
	}

	kv, err := t.store.Get(ctx, schema.Private+name, opts...)
	if err != nil {
		return nil, err
	}

	var row sealedSecret
	if err := json.Unmarshal(kv.Value, &row); err != nil {
		return nil, &table.DecodeError{Key: kv.Key, Revision: kv.Mod, Err: err}
	}

	stored, err := t.store.Get(ctx, schema.Keyring, opts...)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return nil, err
	}

	ring, _ := keyring.Decode(stored.Value) // a damaged one has no key
	return t.unseal(ring, kv.Key, row)
}
