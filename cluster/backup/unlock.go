package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Locked lists the encrypted parts of a backup that the keys cannot open. The zero value lists nothing.
type Locked struct {
	// Secrets are namespace/name, sorted.
	Secrets []string
	// Private names the values that programs of servers have stored, sorted: see state.Secrets.PutPrivateTx. The value
	// "apiserver" is the CA of Kubernetes' API. Without it, each user needs a new kubeconfig.
	Private []string
	// Authority means the CA of the nodes. Without it, each other node needs a new token.
	Authority bool
}

// IsZero reports whether nothing is locked.
func (l Locked) IsZero() bool { return len(l.Secrets) == 0 && len(l.Private) == 0 && !l.Authority }

// LockedError means that the keys cannot open all of a backup. A LockedError matches state.ErrSecretLocked.
type LockedError struct{ Locked }

func (e *LockedError) Error() string {
	var parts []string
	switch n := len(e.Secrets); {
	case n == 1:
		parts = append(parts, "the Secret "+e.Secrets[0])
	case n > 1:
		parts = append(parts, fmt.Sprintf("%d Secrets, such as %s", n, e.Secrets[0]))
	}

	for _, name := range e.Private {
		parts = append(parts, "the keys of "+name)
	}
	if e.Authority {
		parts = append(parts, "the CA of the nodes")
	}

	return "no key opens these parts of the backup: " + strings.Join(parts, "; ")
}

// Unwrap returns state.ErrSecretLocked.
func (*LockedError) Unwrap() error { return state.ErrSecretLocked }

// unlocker makes sure that a node can open all that is encrypted in a restored store.
type unlocker struct {
	own, given     keyring.PrivateKey // each may be zero
	hasCredentials bool               // the node has a copy of a CA
	dropsLocked    bool

	locked Locked
}

func (u *unlocker) unlock(ctx context.Context, store *raftstore.Store) error {
	if u.own.Public() == "" { // the node takes the given key
		u.own = u.given
	}

	var usable map[string]bool
	_, err := store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		u.locked.Authority = !u.shareAuthorityTx(tx) && !u.hasCredentials
		usable, err = u.shareKeyringTx(tx)
		return err
	})
	if err != nil {
		return fmt.Errorf("trying the keys: %w", err)
	}

	u.locked.Secrets, err = listLocked(ctx, store, schema.Secrets, usable)
	if err != nil {
		return err
	}

	u.locked.Private, err = listLocked(ctx, store, schema.Private, usable)
	if err != nil {
		return err
	}

	if !u.locked.IsZero() && !u.dropsLocked {
		return fmt.Errorf("%w. Set RestoreOptions.Key to the contents of %s from one of the backup's servers, "+
			"or set WithoutSecrets to restore all else", &LockedError{u.locked}, keyFile)
	}

	return u.dropLocked(ctx, store)
}

// shareAuthorityTx reports whether the node's key now opens the CA, if there is one. A node replaces a CA that it
// cannot open.
func (u *unlocker) shareAuthorityTx(tx *raftstore.Tx) bool {
	stored := trust.ReadAuthorityTx(tx)
	if len(stored.Lineage) == 0 || stored.Unlock(u.own) != nil {
		return true
	}

	authority := stored.Unlock(u.given)
	if authority == nil {
		return false
	}

	trust.PutAuthorityTx(tx, authority, u.own, stored.Copies)
	return true
}

// shareKeyringTx leaves only the keys of the cluster that the node's key now opens, and returns their public halves.
// Otherwise new Secrets would be encrypted for a key that nobody has.
func (u *unlocker) shareKeyringTx(tx *raftstore.Tx) (usable map[string]bool, err error) {
	ring, err := keyring.ReadTx(tx)
	if err != nil || len(ring.Keys) == 0 {
		return nil, err
	}

	ring.Share(u.given, []string{u.own.Public()})

	usable = map[string]bool{}
	for _, key := range ring.Keys {
		_, err := ring.Unlock(key.Public, u.own)
		usable[key.Public] = err == nil
	}

	ring.Keys = slices.DeleteFunc(ring.Keys, func(key keyring.Key) bool { return !usable[key.Public] })
	tx.Put(schema.Keyring, ring.Encode())
	return usable, nil
}

// listLocked returns the names of the encrypted rows under a prefix whose key is not usable.
func listLocked(
	ctx context.Context, store *raftstore.Store, prefix string, usable map[string]bool,
) (names []string, err error) {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err != nil {
			return nil, fmt.Errorf("reading the rows under %s: %w", prefix, err)
		}

		var row struct{ Status struct{ Key string } }
		if json.Unmarshal(kv.Value, &row) == nil && !usable[row.Status.Key] {
			names = append(names, strings.TrimPrefix(kv.Key, prefix))
		}
	}

	return names, nil
}

func (u *unlocker) dropLocked(ctx context.Context, store *raftstore.Store) error {
	var keys []string
	for _, name := range u.locked.Secrets {
		keys = append(keys, schema.Secrets+name, schema.ObjectKey(schema.Secrets+name))
	}
	for _, name := range u.locked.Private {
		keys = append(keys, schema.Private+name)
	}

	for batch := range slices.Chunk(keys, 100) {
		_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, key := range batch {
				tx.Delete(key)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("deleting the Secrets that no key opens: %w", err)
		}
	}

	return nil
}
