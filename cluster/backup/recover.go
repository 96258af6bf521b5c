package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// ErrServersRun means that [Recover] or [Restore] was refused because another server of the cluster answers.
var ErrServersRun = errors.New("other servers of the cluster are running")

const dialTimeout = 2 * time.Second

// RecoverOptions are the options of [Recover].
type RecoverOptions struct {
	// DryRun only describes the server's store, and changes nothing.
	DryRun bool
	// Force recovers although another server answers. If the other servers have a majority, there are then two
	// clusters.
	Force bool
	// DropDamaged accepts a store whose log is damaged. The writes from the damage on are then lost, although they were
	// acknowledged; Recovered.Loss describes them, also with DryRun. A damaged snapshot is still refused.
	DropDamaged bool
}

// Recovered describes the store that [Recover] has started from.
type Recovered struct {
	// Copy is the store as it was. Of several survivors, the one with the highest Term, and then the highest Index, has
	// the most writes.
	raftstore.Copy
	// Others are the other servers that have a row, sorted. Each must join again without its store, or be forgotten.
	// Others is nil with DryRun, and if the server had been recovered already.
	Others []string
	// Previous is the directory in which the old store is kept, until the next recovery. To undo the recovery, stop the
	// node and move that directory back. Previous is "" with DryRun.
	Previous string
	// Expiring is as in [Restored].
	Expiring []workload.Pod
}

// Recover makes a stopped server the only server of its cluster. Use Recover when the majority of the servers is lost
// for good. The writes that this server had not received are lost. If the old majority comes back, there are two
// clusters, which refuse each other.
//
// Recover first tries to connect to each other server, and changes nothing if one answers. An interrupted Recover can
// be repeated. Recover leaves a server alone that it has recovered and that is still the only voter. Afterwards open
// the node as before.
//
// Errors: [ErrServersRun]; a *wal.CorruptError for a damaged store, unless DropDamaged accepts the damage; the errors
// of [FromDir]; and ctx's error.
func Recover(ctx context.Context, cfg cluster.Config, opts RecoverOptions) (Recovered, error) {
	if err := checkDir(cfg); err != nil {
		return Recovered{}, err
	}

	recovered, err := recoverDir(ctx, cfg, opts)
	if err != nil {
		return Recovered{}, fmt.Errorf("backup: recovering %s: %w", cfg.Dir, err)
	}

	return recovered, nil
}

func recoverDir(ctx context.Context, cfg cluster.Config, opts RecoverOptions) (r Recovered, err error) {
	if err := undoInterruptedSwap(cfg.Dir); err != nil {
		return r, err
	}

	inspection := raftstore.RecoverOptions{DryRun: true, DropDamaged: opts.DropDamaged}
	r.Copy, err = raftstore.RecoverWith(storeConfig(cfg, storeDir), inspection)
	if err != nil || opts.DryRun {
		return r, err
	}

	// A second recovery would replace the old store that the first one has kept.
	r.Previous = filepath.Join(cfg.Dir, previousDir)
	isDamaged := r.Loss != nil
	if slices.Equal(r.Voters, []string{cfg.Name}) && exists(r.Previous) && !isDamaged {
		return r, nil
	}

	var backup bytes.Buffer
	if isDamaged {
		err = salvage(cfg, &backup)
	} else {
		// The whole store, so that this machine's clock does not decide which keys have expired.
		_, err = raftstore.BackupDir(storeConfig(cfg, storeDir), &backup, raftstore.KeepHistory())
	}
	if err != nil {
		return r, err
	}

	r.Others, r.Expiring, err = stageRecovery(ctx, cfg, &backup, opts)
	if err != nil {
		return r, err
	}

	return r, swapStores(cfg.Dir)
}

// salvage writes a backup of the intact part of a damaged store. It repairs a copy, so the store stays as it is.
func salvage(cfg cluster.Config, w io.Writer) (err error) {
	lock, err := lockStore(cfg.Dir)
	if err != nil {
		return err
	}
	defer lock.Close()

	repaired := storeConfig(cfg, stagingDir)
	if err := platform.RemoveAll(repaired.Dir); err != nil {
		return fmt.Errorf("removing what an interrupted attempt has left: %w", err)
	}
	defer func() { err = errors.Join(err, platform.RemoveAll(repaired.Dir)) }()

	if err := copyStore(filepath.Join(cfg.Dir, storeDir), repaired.Dir); err != nil {
		return fmt.Errorf("copying the damaged store: %w", err)
	}

	// Restoring the backup advances the revision.
	repair := raftstore.RecoverOptions{DropDamaged: true, KeepRevisions: true}
	if _, err := raftstore.RecoverWith(repaired, repair); err != nil {
		return err
	}

	_, err = raftstore.BackupDir(repaired, w, raftstore.KeepHistory())
	return err
}

func copyStore(from, to string) error {
	// The copied files get the default mode, so only their directory keeps other users out.
	if err := platform.MkdirPrivate(to); err != nil {
		return err
	}
	return os.CopyFS(to, withoutLockFile{os.DirFS(from)})
}

// withoutLockFile hides a store's lock file from listings, since Windows does not let a locked file be read.
type withoutLockFile struct{ fs.FS }

func (f withoutLockFile) ReadDir(name string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(f.FS, name)
	return slices.DeleteFunc(entries, func(entry fs.DirEntry) bool { return entry.Name() == lockFile }), err
}

// lockStore keeps the node from starting.
func lockStore(dir string) (io.Closer, error) {
	lock, err := wal.OS().Lock(filepath.Join(dir, storeDir, lockFile))
	if errors.Is(err, wal.ErrLocked) {
		return nil, raftstore.ErrDirInUse
	}
	if err != nil {
		return nil, fmt.Errorf("locking the store: %w", err)
	}

	return lock, nil
}

// stageRecovery does all that takes time, while the node cannot start. It returns the names of the other servers.
func stageRecovery(
	ctx context.Context, cfg cluster.Config, backup io.Reader, opts RecoverOptions,
) (names []string, expiring []workload.Pod, err error) {
	// The lock ends before the swap, since Windows renames no directory with an open file.
	lock, err := lockStore(cfg.Dir)
	if err != nil {
		return nil, nil, err
	}
	defer lock.Close()

	restored, err := stage(ctx, cfg, backup, func(store *raftstore.Store) error {
		others, err := listOtherServers(ctx, store, cfg.Name)
		if err != nil {
			return err
		}

		for _, other := range others {
			names = append(names, other.name)
		}

		if opts.Force {
			return nil
		}
		return checkSilent(ctx, cfg.Network, others)
	})

	if err != nil {
		return nil, nil, err
	}

	if err := platform.RemoveAll(filepath.Join(cfg.Dir, previousDir)); err != nil {
		return nil, nil, fmt.Errorf("removing the store that an earlier recovery has kept: %w", err)
	}

	return names, restored.Expiring, nil
}

type server struct {
	name string
	addr netip.AddrPort
}

func listOtherServers(ctx context.Context, store *raftstore.Store, self string) (others []server, err error) {
	for row, err := range table.New[cluster.NodeInfo](store, schema.Nodes).All(ctx) {
		if err != nil {
			return nil, fmt.Errorf("reading the nodes: %w", err)
		}
		if status := row.Value.Status; row.Key != self && status.State != "" && !status.Worker {
			others = append(others, server{row.Key, status.Addr})
		}
	}

	return others, nil
}

// checkSilent fails if the port of one of the servers accepts a connection.
func checkSilent(ctx context.Context, network clusterparts.Network, servers []server) error {
	if network == nil {
		network = clusterparts.SystemNetwork{}
	}

	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	running := make([]string, len(servers))
	var dials sync.WaitGroup
	for i, s := range servers {
		dials.Go(func() {
			if conn, err := network.DialContext(dialing, "tcp", s.addr.String()); err == nil {
				conn.Close()
				running[i] = s.name
			}
		})
	}

	dials.Wait()

	running = slices.DeleteFunc(running, func(name string) bool { return name == "" })
	if len(running) > 0 {
		return fmt.Errorf("%w: %s", ErrServersRun, strings.Join(running, ", "))
	}

	return ctx.Err()
}

func swapStores(dir string) error {
	if err := rename(dir, storeDir, previousDir); err != nil {
		return fmt.Errorf("setting the old store aside: %w", err)
	}
	if err := rename(dir, stagingDir, storeDir); err != nil {
		return fmt.Errorf("putting the recovered store in place: %w", err)
	}

	return nil
}

// undoInterruptedSwap brings the old store back if swapStores has ended between its two renames.
func undoInterruptedSwap(dir string) error {
	has := func(name string) bool { return exists(filepath.Join(dir, name)) }
	if has(storeDir) || !has(previousDir) || !has(stagingDir) {
		return nil
	}

	if err := rename(dir, previousDir, storeDir); err != nil {
		return fmt.Errorf("undoing an interrupted recovery: %w", err)
	}

	return nil
}
