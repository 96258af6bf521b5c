package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// maxQuota keeps all sandboxes of a key within one transaction.
const maxQuota = 200

// Key is the row of an API key. The client has the token, which is the key's name, a dot and a secret.
type Key struct {
	Name  string `json:"name"`
	Hash  []byte `json:"hash"` // of the token; nil while the key is being revoked
	Quota Quota  `json:"quota"`
}

// Quota is how much a key may have at once.
type Quota struct {
	Sandboxes int `json:"sandboxes"`
	Snapshots int `json:"snapshots"`
}

// account is the service as one key sees it. Each key has tables of its own, so no name leads to another key's rows.
type account struct {
	*Service
	key       table.Row[Key]
	sandboxes *table.Table[record]
	snapshots *table.Table[snapshot]
}

func (s *Service) accountOf(key table.Row[Key]) *account {
	return &account{
		Service:   s,
		key:       key,
		sandboxes: table.New[record](s.node.Store, "/sandbox/sandboxes/"+key.Key+"/"),
		snapshots: table.New[snapshot](s.node.Store, "/sandbox/snapshots/"+key.Key+"/"),
	}
}

// hashToken needs neither salt nor a slow hash, since the secret has 128 random bits.
func hashToken(token string) []byte {
	sum := sha256.Sum256([]byte(token))
	return sum[:]
}

// CreateKey returns the token of a new key. The token is not stored.
func (s *Service) CreateKey(ctx context.Context, name string, quota Quota) (token string, err error) {
	if err := checkName("name", name); err != nil {
		return "", err
	}
	if min(quota.Sandboxes, quota.Snapshots) < 0 || max(quota.Sandboxes, quota.Snapshots) > maxQuota {
		return "", invalid("quota", "must be from 0 to %d", maxQuota)
	}

	token = name + "." + randomName()
	_, err = s.keys.Put(ctx, name, Key{Name: name, Hash: hashToken(token), Quota: quota}, raftstore.IfAbsent())
	if errors.Is(err, raftstore.ErrConflict) {
		err = errInUse
	}
	if err != nil {
		return "", fmt.Errorf("creating key %s: %w", name, err)
	}

	return token, nil
}

// Keys returns all keys.
func (s *Service) Keys(ctx context.Context) ([]Key, error) { return values(ctx, s.keys) }

// RevokeKey deletes a key with all that it has. The key's row goes last, so a call that has failed can be repeated.
func (s *Service) RevokeKey(ctx context.Context, name string) error {
	key, err := s.keys.Get(ctx, name)
	if err != nil {
		return fmt.Errorf("reading key %s: %w", name, err)
	}

	if _, err := s.keys.Put(ctx, name, Key{Name: name}); err != nil {
		return fmt.Errorf("disabling key %s: %w", name, err)
	}

	// The rows own the pods, which own their routes and policies.
	a := s.accountOf(key)
	if _, _, err := s.node.Store.DeleteRange(ctx, raftstore.Range{Prefix: a.sandboxes.Prefix()}); err != nil {
		return fmt.Errorf("deleting the sandboxes of key %s: %w", name, err)
	}

	for row, err := range a.snapshots.All(ctx) {
		if err == nil {
			err = a.removeSnapshot(ctx, row)
		}
		if err != nil {
			return fmt.Errorf("deleting the snapshots of key %s: %w", name, err)
		}
	}

	_, err = s.keys.Delete(ctx, name)
	return err
}

func (s *Service) authenticate(r *http.Request) (*account, error) {
	token, isBearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	name, _, _ := strings.Cut(token, ".")
	if !isBearer || !validName.MatchString(name) {
		return nil, errKey
	}

	key, err := s.keys.Get(r.Context(), name)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return nil, fmt.Errorf("reading the key: %w", err)
	}
	if subtle.ConstantTimeCompare(key.Value.Hash, hashToken(token)) != 1 {
		return nil, errKey
	}

	return s.accountOf(key), nil
}

// update runs a transaction, unless the key has been revoked since the request began.
func (a *account) update(ctx context.Context, change func(*raftstore.Tx) error) (raftstore.Revision, error) {
	return a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		key, err := a.keys.GetTx(tx, a.key.Key)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		if key.Revision != a.key.Revision {
			return errKey
		}

		return change(tx)
	})
}
