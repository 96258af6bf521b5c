package api

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A server of the last release cannot use a sealed sandbox, so none is sealed while such a server is in the store.
//
// compat: v0.7.0
const (
	// upgradedPrefix has a key for each server, with the last session in which it has run a later release. After a
	// rollback, the server's row has another session.
	upgradedPrefix = "/sandbox/upgraded/"
	// sealingKey is empty, and exists once all servers are upgraded.
	sealingKey = "/sandbox/sealing"
)

const sealInterval = 2 * time.Second

// maySealTx conflicts with the switch, so no row in plain text appears behind sealAll.
//
// compat: v0.7.0
func maySealTx(tx *raftstore.Tx) (bool, error) {
	_, err := tx.Get(sealingKey)
	if errors.Is(err, raftstore.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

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

// startSealing notes that this server is upgraded, and switches to sealed rows if all are.
//
// compat: v0.7.0
func (s *Service) startSealing(ctx context.Context) error {
	var oldServer string
	_, err := s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		oldServer = ""
		if isStarted, err := maySealTx(tx); isStarted || err != nil {
			return err
		}

		own, err := s.node.Nodes.GetTx(tx, s.node.Name())
		if err != nil {
			return err
		}
		tx.PutIfChanged(upgradedPrefix+own.Key, strconv.AppendUint(nil, own.Value.Status.Session, 10))

		// A server that is down counts too, since it may come back with the last release.
		for _, peer := range s.node.Store.Peers() {
			if !s.isUpgradedTx(tx, peer.Name) {
				oldServer = peer.Name
				return nil
			}
		}

		for _, name := range namesTx(tx, upgradedPrefix) {
			tx.Delete(upgradedPrefix + name)
		}
		tx.Put(sealingKey, nil)
		return nil
	})
	if err != nil {
		return fmt.Errorf("checking the servers' releases: %w", err)
	}

	if oldServer != "" {
		return fmt.Errorf("server %s is not known to be upgraded; start it with this release, or forget it", oldServer)
	}

	return nil
}

// compat: v0.7.0
func (s *Service) isUpgradedTx(tx *raftstore.Tx, server string) bool {
	row, err := s.node.Nodes.GetTx(tx, server)
	if err != nil {
		return false
	}

	mark, err := tx.Get(upgradedPrefix + server)
	return err == nil && string(mark.Value) == strconv.FormatUint(row.Value.Status.Session, 10)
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
