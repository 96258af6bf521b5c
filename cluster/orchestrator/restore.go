package orchestrator

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"time"

	"github.com/moby/sys/atomicwriter"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

const secretsKeyBytes = 32

const backupIsRestored = `Restored %[1]d keys from %[2]s.
Run "%[3]s up" here, and then "%[3]s join" on the other servers.
`

type restoreFlags struct{ keyFile string }

func defineRestoreFlags(flags *flag.FlagSet) any {
	f := new(restoreFlags)
	flags.StringVar(&f.keyFile, "key", "", "a copy of a server's `secrets.key`, for a machine that has none")
	return f
}

// restoreBackup overwrites neither a store nor a key.
func restoreBackup(_ context.Context, call *Call) error {
	file, err := os.Open(call.Args[0])
	if err != nil {
		return fmt.Errorf("reading the backup: %w", err)
	}
	defer file.Close()

	// This check comes before any advice to give up a store.
	if _, err := raftstore.VerifyBackup(io.NewSectionReader(file, 0, math.MaxInt64)); err != nil {
		return fmt.Errorf("%s is not an intact backup: %w", file.Name(), err)
	}

	s := call.settings
	if err := checkMayRestore(s); err != nil {
		return err
	}
	if err := installSecretsKey(s, call.Flags.(*restoreFlags).keyFile); err != nil {
		return err
	}

	store := raftstore.Config{Name: s.Name, Cluster: clusterName, Dir: s.path(storeDir)}
	info, err := raftstore.RestoreWith(store, file, raftstore.RestoreOptions{AdvanceRevision: true})
	if err != nil {
		return fmt.Errorf("restoring into %s: %w", store.Dir, err)
	}

	return call.printf(backupIsRestored, info.Keys, info.Time.Format(time.RFC3339), call.program.Name)
}

func checkMayRestore(s *settings) error {
	if s.has(storeDir) {
		return fmt.Errorf("this node has a store; stop all servers, and move %s away on each", s.path(storeDir))
	}

	role, err := cluster.DirRole(s.Dir)
	if err != nil {
		return err
	}
	if role == cluster.WorkerRole {
		return errors.New("this node is a worker; restore on a server, or on a new machine")
	}

	return nil
}

// installSecretsKey makes sure that the node has a key for the backup's Secrets. keyFile may be "".
func installSecretsKey(s *settings, keyFile string) error {
	own, err := os.ReadFile(s.path(secretsKeyFile))
	hasKey := err == nil
	if !hasKey && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reading the node's key: %w", err)
	}

	if keyFile == "" {
		if hasKey {
			return nil
		}
		return errors.New("the backup's Secrets and authorities are encrypted; " +
			"name a copy of a server's secrets.key with -key")
	}

	key, err := readSecretsKey(keyFile)
	if err != nil {
		return err
	}
	if hasKey && !bytes.Equal(own, key) {
		return fmt.Errorf("this node has another key; "+
			"leave -key out if it was a server of that cluster, or else remove %s", s.Dir)
	}

	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return fmt.Errorf("making the node's directory: %w", err)
	}
	if err := atomicwriter.WriteFile(s.path(secretsKeyFile), key, 0o600); err != nil {
		return fmt.Errorf("saving the node's key: %w", err)
	}

	return nil
}

func readSecretsKey(file string) ([]byte, error) {
	key, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("reading the key: %w", err)
	}
	if len(key) != secretsKeyBytes {
		return nil, fmt.Errorf("%s has %d bytes; a secrets.key has %d", file, len(key), secretsKeyBytes)
	}

	return key, nil
}
