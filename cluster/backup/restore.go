package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Errors of [Restore].
var (
	// ErrHasStore means that the node still has a store, which Restore never overwrites.
	ErrHasStore = errors.New("the node has a store")
	// ErrWorker means that the directory belongs to a worker.
	ErrWorker = errors.New("the node is a worker")
)

// RestoreOptions are the options of [Restore].
type RestoreOptions struct {
	// Key is the content of the file secrets.key of a server that was in the cluster when the backup was made. A node
	// without a key keeps Key as its own. Default: only the node's own key is tried.
	Key []byte
	// OwnKey is the node's cluster.Parts.SecretKey, which Restore never writes to the disk. Default: the node's own key
	// is the file secrets.key in its directory.
	OwnKey []byte
	// WithoutSecrets leaves out all that the keys cannot open. Default: Restore then fails with a [LockedError].
	WithoutSecrets bool
	// Force restores although one of the backup's servers answers. There may then be two clusters.
	Force bool
}

// Restored describes a restored backup.
type Restored struct {
	raftstore.BackupInfo
	// Lost is what RestoreOptions.WithoutSecrets has left out.
	Lost Locked
	// Expiring are the pods that their expiry will delete, in an hour at the earliest. They may have been extended or
	// paused after the backup, so tell their users, or set the expiries again. A pod that can be saved is not among
	// them, since it gets SaveAtExpiry.
	Expiring []workload.Pod
}

// Restore makes a stopped node the first server of a backup's cluster. Restore verifies the backup and tries the keys
// first, and changes nothing if it fails. An interrupted Restore can be repeated. Afterwards open the node, with the
// token cluster.NewCluster if it has no credentials, and let the other servers join without their stores.
//
// Restore also tries to connect to each server that the backup lists, and refuses if one answers.
//
// Errors: [ErrHasStore], [ErrWorker], [ErrServersRun], a *[LockedError], joined *clusterparts.FieldErrors, ctx's error,
// and the errors of raftstore.Restore.
func Restore(ctx context.Context, cfg cluster.Config, backup io.Reader, opts RestoreOptions) (Restored, error) {
	if err := errors.Join(checkDir(cfg), opts.validate()); err != nil {
		return Restored{}, err
	}

	hadDir := exists(cfg.Dir)
	restored, err := restoreInto(ctx, cfg, backup, opts)
	if err != nil && !hadDir {
		_ = os.Remove(cfg.Dir) // it may never have been made
	}
	if err != nil {
		return Restored{}, fmt.Errorf("backup: restoring into %s: %w", cfg.Dir, err)
	}

	return restored, nil
}

func (o RestoreOptions) validate() error {
	errs := validation.FieldErrors{Object: "backup.RestoreOptions"}
	if o.Key != nil && len(o.Key) != keyring.SeedSize {
		errs.Addf("Key", "has %d bytes; must have %d", len(o.Key), keyring.SeedSize)
	}
	if o.OwnKey != nil && len(o.OwnKey) != keyring.SeedSize {
		errs.Addf("OwnKey", "has %d bytes; must have %d", len(o.OwnKey), keyring.SeedSize)
	}
	return errs.Err()
}

func restoreInto(ctx context.Context, cfg cluster.Config, backup io.Reader, opts RestoreOptions) (Restored, error) {
	role, err := cluster.DirRole(cfg.Dir)
	switch {
	case err != nil:
		return Restored{}, err
	case role == cluster.WorkerRole:
		return Restored{}, ErrWorker
	case exists(filepath.Join(cfg.Dir, storeDir)):
		return Restored{}, ErrHasStore
	}

	own, err := readOwnKey(cfg, opts)
	if err != nil {
		return Restored{}, err
	}

	if err := platform.MkdirAllPrivate(cfg.Dir); err != nil {
		return Restored{}, err
	}

	u := &unlocker{
		own:            keyring.FromSeed(own),
		given:          keyring.FromSeed(opts.Key),
		hasCredentials: role == cluster.ServerRole,
		dropsLocked:    opts.WithoutSecrets,
	}
	restored, err := stage(ctx, cfg, backup, func(store *raftstore.Store) error {
		if err := u.unlock(ctx, store); err != nil || opts.Force {
			return err
		}
		return checkBackupsServersSilent(ctx, cfg, store)
	})
	if err != nil {
		return Restored{}, err
	}

	if own == nil && opts.Key != nil {
		if err := atomicfile.WriteSynced(filepath.Join(cfg.Dir, keyFile), opts.Key); err != nil {
			return Restored{}, fmt.Errorf("saving the node's key: %w", err)
		}
	}

	restored.Lost = u.locked
	return restored, rename(cfg.Dir, stagingDir, storeDir)
}

// checkBackupsServersSilent includes the server with this node's name, which may be another machine.
func checkBackupsServersSilent(ctx context.Context, cfg cluster.Config, store *raftstore.Store) error {
	servers, err := listOtherServers(ctx, store, "")
	if err != nil {
		return err
	}
	return checkSilent(ctx, cfg.Network, servers)
}

// readOwnKey returns nil if the node has no key.
func readOwnKey(cfg cluster.Config, opts RestoreOptions) ([]byte, error) {
	if opts.OwnKey != nil {
		return opts.OwnKey, nil
	}

	key, err := os.ReadFile(filepath.Join(cfg.Dir, keyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading the node's key: %w", err)
	}
	if len(key) != keyring.SeedSize {
		return nil, fmt.Errorf("the node's %s %w", keyFile, keyring.ErrBadFile)
	}

	return key, nil
}
