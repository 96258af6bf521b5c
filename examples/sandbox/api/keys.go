package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	// maxQuota keeps all sandboxes of a key within one transaction.
	maxQuota    = 200
	maxRequests = 1_000_000

	// A token is tokenPrefix and then, in hexadecimal, a secret and the key's name. E2B's clients insist on that form.
	tokenPrefix = "e2b_"
	secretBytes = 20
)

// Key is the row of an API key. Only the client has the key's token.
type Key struct {
	Name  string `json:"name"`
	Hash  []byte `json:"hash"` // of the token; nil while the key is revoked
	Quota Quota  `json:"quota"`
}

// IsRevoked reports whether the key has no token.
func (k Key) IsRevoked() bool { return k.Hash == nil }

// is tells a key from the same key with another token, and from a later key with the same name.
func (k Key) is(other Key) bool { return bytes.Equal(k.Hash, other.Hash) }

// Quota is how much a key may have at once.
type Quota struct {
	Sandboxes int `json:"sandboxes"` // in any state, also asleep
	Snapshots int `json:"snapshots"`
	// Rate is how many requests a second each server takes from the key, after a burst of ten times as many. Default
	// 200.
	Rate int `json:"rate,omitempty"`
	// Requests is how many requests of the key may be open on each server. Default 500.
	Requests int `json:"requests,omitempty"`
}

func (q Quota) withDefaults() Quota {
	q.Rate = cmp.Or(q.Rate, 200)
	q.Requests = cmp.Or(q.Requests, 500)
	return q
}

func (q Quota) check() error {
	if min(q.Sandboxes, q.Snapshots) < 0 || max(q.Sandboxes, q.Snapshots) > maxQuota {
		return invalid("quota", "sandboxes and snapshots must be from 0 to %d", maxQuota)
	}
	if min(q.Rate, q.Requests) < 0 || max(q.Rate, q.Requests) > maxRequests {
		return invalid("quota", "rate and requests must be from 1 to %d", maxRequests)
	}

	return nil
}

// account is the service as one key sees it. Each key has tables of its own, so no name leads to another key's rows.
type account struct {
	*Service
	key       Key
	sandboxes *table.Table[record]
	snapshots *table.Table[snapshot]
}

func (s *Service) accountOf(key Key) *account {
	return &account{
		Service:   s,
		key:       key,
		sandboxes: table.New[record](s.node.Store, "/sandbox/sandboxes/"+key.Name+"/"),
		snapshots: table.New[snapshot](s.node.Store, SnapshotPrefix+key.Name+"/"),
	}
}

func newToken(name string) string {
	secret := make([]byte, secretBytes)
	rand.Read(secret)
	return fmt.Sprintf("%s%x%x", tokenPrefix, secret, name)
}

// nameInToken returns the name of the key that a token claims to be for.
func nameInToken(token string) string {
	if name, _, isOld := strings.Cut(token, "."); isOld { // stored: v0.4.0
		return name
	}

	data, err := hex.DecodeString(strings.TrimPrefix(token, tokenPrefix))
	if err != nil || len(data) < secretBytes {
		return ""
	}

	return string(data[secretBytes:])
}

// hashToken needs neither salt nor a slow hash, since the secret has at least 128 random bits.
func hashToken(token string) []byte {
	sum := sha256.Sum256([]byte(token))
	return sum[:]
}

// CreateKey returns the token of a new key. The token is not stored. The name of a revoked key is free once that key
// has no sandbox and no snapshot.
func (s *Service) CreateKey(ctx context.Context, name string, quota Quota) (token string, err error) {
	if err := errors.Join(checkName("name", name), quota.check()); err != nil {
		return "", err
	}

	token = newToken(name)
	_, err = s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := s.checkKeyNameTx(tx, name); err != nil {
			return err
		}
		return s.keys.PutTx(tx, name, Key{Name: name, Hash: hashToken(token), Quota: quota})
	})
	if err != nil {
		return "", fmt.Errorf("creating key %s: %w", name, err)
	}

	return token, nil
}

// checkKeyNameTx keeps a new key, which may be another user's, from inheriting the work of a revoked one.
func (s *Service) checkKeyNameTx(tx *raftstore.Tx, name string) error {
	key, err := s.keys.GetTx(tx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	inUse := fmt.Errorf(`%w; "key replace" gives that key a new token`, errInUse)
	a := s.accountOf(key.Value)
	if !a.key.IsRevoked() || len(namesTx(tx, a.snapshots.Prefix())) > 0 {
		return inUse
	}

	for _, name := range namesTx(tx, a.sandboxes.Prefix()) {
		if _, err := a.findTx(tx, name); !errors.Is(err, raftstore.ErrNotFound) {
			return cmp.Or(err, inUse)
		}
	}

	return nil
}

// SetQuota replaces the quota of a key. What the key has beyond the new quota stays.
func (s *Service) SetQuota(ctx context.Context, name string, quota Quota) error {
	if err := errors.Join(checkName("name", name), quota.check()); err != nil {
		return err
	}

	_, err := s.keys.Update(ctx, name, func(key *Key) error {
		key.Quota = quota
		return nil
	})

	return orMissing(err, "key", name)
}

// Keys returns all keys, with the defaults of their quotas filled in.
func (s *Service) Keys(ctx context.Context) ([]Key, error) {
	keys, err := values(ctx, s.keys)
	for i := range keys {
		keys[i].Quota = keys[i].Quota.withDefaults()
	}
	return keys, err
}

func (s *Service) authenticate(ctx context.Context, token string) (*account, error) {
	name := nameInToken(token)
	if !validName.MatchString(name) {
		return nil, errKey
	}

	key, err := s.keys.Get(ctx, name)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return nil, fmt.Errorf("reading the key: %w", err)
	}
	if subtle.ConstantTimeCompare(key.Value.Hash, hashToken(token)) != 1 {
		return nil, errKey
	}

	return s.accountOf(key.Value), nil
}

// update runs a transaction, unless the key has been revoked since the request began.
func (a *account) update(ctx context.Context, change func(*raftstore.Tx) error) (raftstore.Revision, error) {
	return a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		key, err := a.keys.GetTx(tx, a.key.Name)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		if !a.key.is(key.Value) {
			return errKey
		}

		return change(tx)
	})
}
