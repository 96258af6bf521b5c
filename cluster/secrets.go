package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/raftstore"
)

// loadSecretKey lets a node whose disk is full go on without a key, since only Secrets need it.
func (s *server) loadSecretKey() (err error) {
	if s.parts.SecretKey != nil || s.parts.WatchOnly { // without a row nobody would give it the cluster's keys
		return nil
	}

	if err = os.MkdirAll(s.cfg.Dir, 0o755); err == nil {
		s.parts.SecretKey, err = keyring.LoadSeed(filepath.Join(s.cfg.Dir, "secrets.key"))
	}

	if errors.Is(err, keyring.ErrBadFile) {
		return fmt.Errorf("cluster: loading the node's key for Secrets: %w", err)
	} else if err != nil {
		s.log.Warn("the node has no key, so it cannot read Secrets until it is opened again", "error", err)
	}

	return nil
}

// shareSecretKeys gives the cluster's keys to each node that joins. All nodes try, since the leader may not have them.
func (s *server) shareSecretKeys(ctx context.Context, v *view.View) error {
	own := keyring.FromSeed(s.parts.SecretKey)
	seen := map[string]string{} // the public key of each node
	isNew := false

	for ev, err := range v.Nodes.Watch(ctx) {
		if err != nil {
			return err
		}

		switch key := ev.Value.Status.SecretKey; {
		case ev.Op == clusterparts.Delete:
			delete(seen, ev.Key)
		case ev.Op == clusterparts.Put && key != seen[ev.Key]:
			seen[ev.Key] = key
			isNew = true
		case isNew && (ev.Op == clusterparts.Synced || ev.Op == clusterparts.Progress):
			if _, err = s.Store.Get(ctx, schema.Keyring, raftstore.Local()); err == nil {
				_, err = s.Store.Update(ctx, func(tx *raftstore.Tx) error { return keyring.ShareTx(tx, own) })
			}
			isNew = false
			if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
				return fmt.Errorf("%w: %w", errQuietRetry, err)
			}
		}
	}

	return nil
}
