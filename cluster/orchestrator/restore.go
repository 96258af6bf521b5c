package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const secretsKeyBytes = 32

const backupIsRestored = `Restored %[1]d keys from %[2]s.
Run "%[3]s up" here, and then "%[3]s join" on the other servers.
`

const nodesAreAwaited = `No saved pod starts until each node is back or forgotten. "%s status" names those nodes.
`

const podsWillExpire = `These pods are deleted with their files at the times shown, unless they are extended before.
An extension or a pause that this store had not recorded no longer counts.
`

type restoreFlags struct {
	keyFile        string
	withoutSecrets bool
	force          bool
}

func defineRestoreFlags(flags *flag.FlagSet) any {
	f := new(restoreFlags)
	flags.StringVar(&f.keyFile, "key", "", "a copy of a server's `secrets.key`, for a machine that was no server then")
	flags.BoolVar(&f.withoutSecrets, "without-secrets", false, "leave out the Secrets and CAs that no key opens")
	flags.BoolVar(&f.force, "force", false, "restore although servers of the backup are running")
	return f
}

func restoreBackup(ctx context.Context, call *Call) error {
	file, err := os.Open(call.Args[0])
	if err != nil {
		return fmt.Errorf("reading the backup: %w", err)
	}
	defer file.Close()

	// This check comes before any advice to give up a store.
	if _, err := raftstore.VerifyBackup(io.NewSectionReader(file, 0, math.MaxInt64)); err != nil {
		return fmt.Errorf("%s is not an intact backup: %w", file.Name(), err)
	}

	flags := call.Flags.(*restoreFlags)
	opts := backup.RestoreOptions{WithoutSecrets: flags.withoutSecrets, Force: flags.force}
	if flags.keyFile != "" {
		opts.Key, err = readSecretsKey(flags.keyFile)
		if err != nil {
			return err
		}
	}

	s := call.settings
	if err := s.checkDiskOfNewNode(); err != nil {
		return err
	}

	role, err := cluster.DirRole(s.Dir)
	if err != nil {
		return err
	}

	isNew := role == ""
	if isNew {
		if err := call.program.checkNotSetUpToJoin(s); err != nil {
			return err
		}
	}

	restored, err := backup.Restore(ctx, s.nodeConfig(), file, opts)
	if err != nil {
		return explainRefusedRestore(s, err)
	}

	if err := forgetJoinAttempt(s); err != nil {
		return err
	}
	if isNew {
		if err := os.RemoveAll(s.path(serversFile)); err != nil {
			return fmt.Errorf("removing the servers of the cluster that this machine has left: %w", err)
		}
	}

	done := fmt.Sprintf(backupIsRestored, restored.Keys, restored.Time.Format(time.RFC3339), call.program.Name)
	done += fmt.Sprintf(nodesAreAwaited, call.program.Name)
	return call.printf("%s%s%s", describeLost(restored.Lost), describeExpiring(restored.Expiring), done)
}

func explainRefusedRestore(s *settings, err error) error {
	if locked, ok := errors.AsType[*backup.LockedError](err); ok {
		return fmt.Errorf("%w. Name a copy of the secrets.key of one of the backup's servers with -key. "+
			"If no copy is left, -without-secrets restores all else", locked)
	}

	switch {
	case errors.Is(err, backup.ErrHasStore):
		return fmt.Errorf("this node has a store; stop all servers, and move %s away on each", s.path(storeDir))
	case errors.Is(err, backup.ErrServersRun):
		return fmt.Errorf("%w. If they have a majority, let this server join them instead; otherwise stop them first. "+
			"With -force there may be two clusters afterwards", err)
	case errors.Is(err, backup.ErrWorker):
		return errors.New("this node is a worker; restore on a server, or on a new machine")
	}

	return err
}

func describeExpiring(pods []workload.Pod) string {
	if len(pods) == 0 {
		return ""
	}

	var text strings.Builder
	text.WriteString(podsWillExpire)
	for _, p := range pods {
		fmt.Fprintf(&text, "  %s  %s", p.Expires.UTC().Format(time.RFC3339), p.Key())
		if p.Owner != "" {
			fmt.Fprintf(&text, ", of %q", p.Owner)
		}
		text.WriteString("\n")
	}
	return text.String()
}

func describeLost(lost backup.Locked) string {
	var text strings.Builder
	for _, key := range lost.Secrets {
		fmt.Fprintf(&text, "The Secret %s is lost.\n", key)
	}

	if len(lost.Private) > 0 {
		text.WriteString("The CA of the API is lost, so each user needs a new kubeconfig.\n")
	}
	if lost.Authority {
		text.WriteString("The CA of the nodes is lost, so each other node needs a new token.\n")
	}

	return text.String()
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
