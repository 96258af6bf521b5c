package orchestrator

import (
	"bytes"
	"context"
	"fmt"

	"github.com/moby/sys/atomicwriter"

	"github.com/clusterparts/clusterparts/raftstore"
)

const backupIsSaved = `Saved and verified %d keys, without images and the data of volumes.
Keep a copy of %s elsewhere: a restore on a new machine needs it.
`

func saveBackup(ctx context.Context, call *Call) error {
	var backup bytes.Buffer // the store is in memory too
	if err := call.AskNode(ctx, nil, &backup); err != nil {
		return err
	}

	info, err := raftstore.VerifyBackup(bytes.NewReader(backup.Bytes()))
	if err != nil {
		return fmt.Errorf("verifying the backup: %w", err)
	}

	if err := atomicwriter.WriteFile(call.Args[0], backup.Bytes(), 0o600); err != nil {
		return fmt.Errorf("saving the backup as %s: %w", call.Args[0], err)
	}

	return call.printf(backupIsSaved, info.Keys, call.settings.path(secretsKeyFile))
}

func streamBackup(ctx context.Context, call *Call, n *Node) error {
	_, err := n.Store.Backup(ctx, call.Stdout)
	return err
}
