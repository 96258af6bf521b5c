package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// standardStream is the FILE that stands for standard input or output.
const standardStream = "-"

func defineVolumeBackupFlags(flags *flag.FlagSet) any {
	opts := new(mover.BackupOptions)
	flags.BoolVar(&opts.Live, "live", false,
		"read the files although a pod uses them; a database may not open the result")
	return opts
}

// saveVolumeBackup replaces an earlier backup only with a backup that is whole.
func saveVolumeBackup(ctx context.Context, call *Call) error {
	name := call.Args[1]
	if name == standardStream {
		return call.AskNode(ctx, nil, call.Stdout)
	}
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is no regular file; for standard output, use %s", name, standardStream)
	}
	if err := checkMayOverwrite(name, "a backup of a claim", mover.IsBackup); err != nil {
		return err
	}
	if err := call.settings.checkBackupDisk(name); err != nil {
		return err
	}

	f, err := os.CreateTemp(filepath.Dir(name), "."+filepath.Base(name)+".*")
	if err != nil {
		return fmt.Errorf("saving the backup as %s: %w", name, err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // it is gone unless something has failed
	defer f.Close()

	if err := call.AskNode(ctx, nil, f); err != nil {
		return err
	}

	info, err := verifyVolumeBackup(f)
	if err != nil {
		return err
	}
	if err := atomicfile.Commit(f, name); err != nil {
		return fmt.Errorf("saving the backup as %s: %w", name, err)
	}

	err = call.printf("Saved and verified %d files of %s, with %d bytes.\n",
		info.Files, claimKey(call.Args[0]), info.Bytes)
	if err != nil {
		return err
	}

	return sendSavedBackup(ctx, call, claimBackup, name)
}

// verifyVolumeBackup leaves the file's offset as it is.
func verifyVolumeBackup(f *os.File) (mover.BackupInfo, error) {
	const toTheEnd = 1 << 62
	info, err := mover.VerifyBackup(io.NewSectionReader(f, 0, toTheEnd))
	if err != nil {
		return info, fmt.Errorf("verifying %s: %w", f.Name(), err)
	}
	return info, nil
}

func streamVolumeBackup(ctx context.Context, call *Call, n *Node) error {
	opts := *call.Flags.(*mover.BackupOptions)
	_, err := mover.Backup(ctx, n.Node, claimKey(call.Args[0]), call.Stdout, opts)
	if errors.Is(err, mover.ErrInUse) && !opts.Live {
		return fmt.Errorf("%w. Stop its pods first or, if files of different moments will do, use -live", err)
	}
	return err
}

func defineVolumeRestoreFlags(flags *flag.FlagSet) any {
	opts := new(mover.RestoreOptions)
	flags.BoolVar(&opts.Force, "force", false,
		"replace the claim's files, and delete its pods that nothing would replace")
	defineNotEmpty(flags, "node", "the `node` for a claim that no pod has used yet", func(name string) {
		opts.Node = name
	})
	return opts
}

// sendVolumeBackup verifies a file first, so that a damaged one does not even give the claim a node.
func sendVolumeBackup(ctx context.Context, call *Call) error {
	if call.Args[1] == standardStream {
		return call.AskNode(ctx, call.Stdin, call.Stdout)
	}

	f, err := os.Open(call.Args[1])
	if err != nil {
		return fmt.Errorf("reading the backup: %w", err)
	}
	defer f.Close()

	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		if _, err := verifyVolumeBackup(f); err != nil {
			return err
		}
	}

	return call.AskNode(ctx, f, call.Stdout)
}

func restoreVolume(ctx context.Context, call *Call, n *Node) error {
	var done mover.Transfer
	err := n.whileReporting(ctx, call, nil, func() (err error) {
		done, err = mover.Restore(ctx, n.Node, claimKey(call.Args[0]), call.Stdin, *call.Flags.(*mover.RestoreOptions))
		return err
	})

	if errors.Is(err, mover.ErrNotEmpty) {
		return fmt.Errorf("%w. To replace them, use -force", err)
	}
	if errors.Is(err, mover.ErrInUse) {
		return fmt.Errorf("%w. To delete those pods, and replace any files of the claim, use -force", err)
	}
	if err != nil {
		return err
	}

	return call.printf("%s is restored on %s.\n", done.Claims[0], done.To)
}
