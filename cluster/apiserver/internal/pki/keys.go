package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/go-jose/go-jose/v4"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

const privateName = "apiserver"

// StoreKey is that of the encrypted Authority.
const StoreKey = schema.Private + privateName

// ErrNoAuthority means that the replica has none.
var ErrNoAuthority = errors.New("no API server has been ready in this cluster yet")

// Vault is a server's *state.Secrets.
type Vault interface {
	PutPrivateTx(tx *raftstore.Tx, name string, value []byte) error
	GetPrivate(ctx context.Context, name string, opts ...raftstore.ReadOption) ([]byte, error)
}

// Keys keeps the cluster's Authority in its store. It is safe for concurrent use.
type Keys struct {
	Store *raftstore.Store
	Vault Vault
	// ClientCAs are added to the Authority's Pool, and TokenKey replaces its key. Only a server for tests sets them.
	ClientCAs []*x509.Certificate
	TokenKey  *jose.JSONWebKey

	last atomic.Pointer[openedAuthority]
}

type openedAuthority struct {
	*Authority
	rev raftstore.Revision
}

// Current returns that of the replica, so it needs no majority.
func (k *Keys) Current(ctx context.Context) (*Authority, error) {
	if k.last.Load() == nil && !k.Store.Stats().Synced { // a handshake for a health check must not wait
		return nil, ErrNoAuthority
	}

	kv, err := k.Store.Get(ctx, StoreKey, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil, ErrNoAuthority
	} else if err != nil {
		return nil, err
	} else if last := k.last.Load(); last != nil && last.rev >= kv.Mod {
		return last.Authority, nil
	}

	var a *Authority
	data, err := k.Vault.GetPrivate(ctx, privateName, raftstore.AtRevision(k.Store.Revision()))
	if err == nil {
		a, err = parseAuthority(data)
	}
	if err != nil {
		return nil, fmt.Errorf("opening the API's CA, which must be rotated if the key of the Secrets is lost: %w", err)
	}

	for _, ca := range k.ClientCAs {
		a.Pool.AddCert(ca)
	}
	if k.TokenKey != nil {
		a.TokenKey = *k.TokenKey
	}

	k.last.Store(&openedAuthority{a, kv.Mod})
	return a, nil
}

// Ensure makes the cluster's first.
func (k *Keys) Ensure(ctx context.Context) error { return k.putAuthority(ctx, false) }

// Rotate replaces it, also if it cannot be opened.
func (k *Keys) Rotate(ctx context.Context) error { return k.putAuthority(ctx, true) }

func (k *Keys) putAuthority(ctx context.Context, replace bool) error {
	rev, err := k.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(StoreKey); !replace && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		data, err := generateAuthority()
		if err != nil {
			return err
		}
		return k.Vault.PutPrivateTx(tx, privateName, data)
	})

	if err == nil {
		err = k.Store.WaitRevision(ctx, rev)
	}
	if err == nil {
		_, err = k.Current(ctx)
	}

	return err
}
