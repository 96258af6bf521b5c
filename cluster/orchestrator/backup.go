package orchestrator

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountpoint"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

func storeCommands() []Command {
	return []Command{
		{
			Name:          "backup",
			Arguments:     "FILE",
			Summary:       "save the cluster's objects",
			Run:           saveBackup,
			Serve:         streamBackup,
			needsMajority: true,

			adviceWithoutMajority: "To save the writes that this server has, stop its node, and repeat the command",
		},
		{
			Name:      "restore",
			Arguments: "FILE",
			Summary:   "make this stopped node the first server of a backup's cluster",
			Flags:     defineRestoreFlags,
			Run:       restoreBackup,
		},
		{
			Name:    "recover",
			Summary: "make this stopped server the only one, after the majority is lost for good",
			Flags:   defineRecoverFlags,
			Run:     recoverServer,
		},
		{
			Name:          "rotate",
			Summary:       "replace the CA of the nodes, and the key of the Secrets",
			Flags:         defineRotateFlags,
			Serve:         rotateKeys,
			needsMajority: true,
		},
	}
}

const backupIsSaved = `Saved and verified %d keys, without images and the data of volumes.
Keep a copy of %s elsewhere: a restore on a new machine needs it.
`

const backupIsOfStoppedNode = `The node is not running, so the backup has only the writes that this node had received.
`

func saveBackup(ctx context.Context, call *Call) error {
	if err := checkMayOverwrite(call.Args[0], "an intact backup of a cluster", isStoreBackup); err != nil {
		return err
	}

	if err := call.settings.checkBackupDisk(call.Args[0]); err != nil {
		return err
	}

	var saved bytes.Buffer // the store is in memory too
	message := backupIsSaved

	err := call.AskNode(ctx, nil, &saved)
	if errors.Is(err, errNoNode) && call.settings.hasStore() {
		message = backupIsOfStoppedNode + message
		_, err = backup.FromDir(call.settings.nodeConfig(), &saved)
	}
	if err != nil {
		return err
	}

	info, err := raftstore.VerifyBackup(bytes.NewReader(saved.Bytes()))
	if err != nil {
		return fmt.Errorf("verifying the backup: %w", err)
	}

	if err := atomicfile.WriteShared(call.Args[0], saved.Bytes(), 0o600); err != nil {
		return fmt.Errorf("saving the backup as %s: %w", call.Args[0], err)
	}

	if err := call.printf(message, info.Keys, call.settings.path(secretsKeyFile)); err != nil {
		return err
	}

	return sendSavedBackup(ctx, call, clusterBackup, call.Args[0])
}

func streamBackup(ctx context.Context, call *Call, n *Node) error {
	_, err := n.Store.Backup(ctx, call.Stdout)
	return err
}

// backupSettings is the section "backups", which docs/runbooks.md describes.
type backupSettings struct {
	Every string `json:"every"`
	Keep  int    `json:"keep"`
	Dir   string `json:"dir"`
	Mount string `json:"mount"`

	Command        []string `json:"command"`
	CommandTimeout duration `json:"commandTimeout"`
}

func (s *backupSettings) check() error {
	var errs []error
	if len(s.Command) > 0 && !isProgramName(s.Command[0]) {
		errs = append(errs, fmt.Errorf("backups.command[0]: is %.80q; must be a program's name or absolute path, "+
			"with each argument as a further entry", s.Command[0]))
	}
	if limit := time.Duration(s.CommandTimeout); limit != 0 && (limit < time.Second || limit > 24*time.Hour) {
		errs = append(errs, fmt.Errorf("backups.commandTimeout: is %v; must be from 1s to 24h", limit))
	}

	return errors.Join(errs...)
}

// checkBackupDisk is for a backup that is made by hand.
func (s *settings) checkBackupDisk(file string) error {
	disk := mountpoint.Backups{NodeDir: s.Dir, Declared: s.Backups.Mount}
	if err := disk.Check(file); err != nil {
		return fmt.Errorf("saving the backup as %s: %w", file, err)
	}
	return nil
}

// backupSchedule returns nil if the settings turn scheduled backups off.
func (s *settings) backupSchedule() (*backup.Schedule, error) {
	if s.Backups.Every == "off" {
		return nil, backup.Schedule{Dir: s.Backups.Dir, Mount: s.Backups.Mount}.Validate()
	}

	schedule := &backup.Schedule{Dir: s.Backups.Dir, Mount: s.Backups.Mount, Keep: s.Backups.Keep}
	if len(s.Backups.Command) > 0 {
		schedule.Sender = commandSender{s.Backups, clusterBackup}
	}

	if s.Backups.Every != "" {
		every, err := time.ParseDuration(s.Backups.Every)
		if err != nil || every == 0 {
			return nil, fmt.Errorf(`backups.every: is %q; must be a time such as 6h, or "off"`, s.Backups.Every)
		}
		schedule.Every = every
	}

	return schedule, schedule.Validate()
}
