package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"time"

	"github.com/moby/sys/atomicwriter"

	"github.com/clusterparts/clusterparts/raftstore"
)

func (n *node) streamBackup(ctx context.Context, c *call) error {
	_, err := n.Store.Backup(ctx, c.out)
	return err
}

func saveBackup(ctx context.Context, c *call) error {
	var backup bytes.Buffer // the store is in memory too
	if err := askNode(ctx, &call{line: c.line, settings: c.settings, out: &backup}); err != nil {
		return err
	}

	info, err := raftstore.VerifyBackup(bytes.NewReader(backup.Bytes()))
	if err == nil {
		err = atomicwriter.WriteFile(c.args[0], backup.Bytes(), 0o600)
	}
	if err != nil {
		return err
	}

	return c.printf("Saved and verified %d keys, without images and the data of volumes.\nKeep a copy of %s elsewhere: a restore on a new machine needs it.\n",
		info.Keys, c.settings.path(secretsKeyFile))
}

// restoreBackup overwrites neither a store nor a key.
func restoreBackup(_ context.Context, c *call) error {
	s := c.settings
	file, err := os.Open(c.args[0])
	if err != nil {
		return err
	}
	defer file.Close()

	if _, err := raftstore.VerifyBackup(io.NewSectionReader(file, 0, math.MaxInt64)); err != nil {
		// Before the advice to give up a store.
		return fmt.Errorf("%s is not an intact backup: %w", file.Name(), err)
	} else if s.has(storeDir) {
		return fmt.Errorf("this node has a store; stop all servers, and move %s away on each", s.path(storeDir))
	} else if s.has("worker/joined.json") {
		return errors.New("this node is a worker; restore on a server, or on a new machine")
	}

	if err := installSecretsKey(s, c.keyFile); err != nil {
		return err
	}

	store := raftstore.Config{Name: s.Name, Cluster: clusterName, Dir: s.path(storeDir)}
	info, err := raftstore.RestoreWith(store, file, raftstore.RestoreOptions{AdvanceRevision: true})
	if err != nil {
		return err
	}

	return c.printf("Restored %d keys from %s.\nRun \"orchestrator up\" here, and then \"orchestrator join\" on the other servers.\n",
		info.Keys, info.Time.Format(time.RFC3339))
}

func installSecretsKey(s *settings, from string) error {
	own, err := os.ReadFile(s.path(secretsKeyFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) || err == nil && from == "" {
		return err
	} else if from == "" {
		return errors.New(
			"the backup's Secrets and authorities are encrypted; name a copy of a server's secrets.key with -key",
		)
	}

	key, err := os.ReadFile(from)
	if err != nil {
		return err
	} else if len(key) != 32 {
		return fmt.Errorf("%s has %d bytes; a secrets.key has 32", from, len(key))
	} else if own != nil && !bytes.Equal(own, key) {
		return fmt.Errorf(
			"this node has another key; leave -key out if it was a server of that cluster, or else remove %s", s.Dir,
		)
	}

	return errors.Join(os.MkdirAll(s.Dir, 0o700), atomicwriter.WriteFile(s.path(secretsKeyFile), key, 0o600))
}
