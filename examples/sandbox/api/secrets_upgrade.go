package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// sealingKey is empty. Without it, a server of the last release stores tokens and variables in plain text.
//
// compat: v0.8.0
const sealingKey = "/sandbox/sealing"

const sealInterval = 2 * time.Second

// sealAll returns once each sandbox is sealed, or the node stops.
func (s *Service) sealAll() {
	ctx := context.Background() // the store's calls end with the node

	for attempt := 1; ; attempt++ {
		err := s.startSealing(ctx)
		if err == nil {
			err = s.sealRows(ctx)
		}
		if err == nil {
			return
		}

		select {
		case <-time.After(sealInterval):
		case <-s.node.Done():
			return
		}

		if attempt%300 == 10 { // not while the servers start together, and then every ten minutes
			s.log.Warn("the tokens and variables of sandboxes are not encrypted yet", "error", err)
		}
	}
}

// compat: v0.8.0
func (s *Service) startSealing(ctx context.Context) error {
	_, err := s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		tx.PutIfChanged(sealingKey, nil)
		return nil
	})
	if err != nil {
		return fmt.Errorf("telling the other servers to encrypt: %w", err)
	}

	return nil
}

// sealRows goes on after a key that fails, and returns the errors of all such keys.
func (s *Service) sealRows(ctx context.Context) error {
	keys, err := values(ctx, s.keys)
	if err != nil {
		return err
	}

	var failures []error
	for _, key := range keys {
		a := s.accountOf(key)
		if err := a.forEachSandbox(ctx, a.ensureSecretTx); err != nil {
			failures = append(failures, fmt.Errorf("encrypting the sandboxes of key %s: %w", key.Name, err))
		}
	}

	return errors.Join(failures...)
}

// ensureSecretTx seals a row in plain text, and gives a new token to a sandbox whose Secret a restore has left out.
//
// stored: v0.7.0
func (a *account) ensureSecretTx(tx *raftstore.Tx, name string) error {
	stored, err := a.sandboxes.GetTx(tx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	if stored.Value.IsSealed {
		_, err := tx.Get(a.node.Secrets.Prefix() + secretPrefix + stored.Value.ID)
		if !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
	}

	row, err := a.readRecordTx(tx, name)
	if err != nil {
		return err
	}

	return a.storeTx(tx, row)
}
