package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// Demote makes a server ready to be a worker, and closes it. It is [Node.Shutdown], after which the server gives up its
// vote and its credentials, and removes its replica and its keys from Dir. Then open it with a worker's token for its
// Name: it keeps its row, its claims, and the pods that outlive its process. The other way needs no call: Shutdown a
// worker, and open it with a server's token, or with Config.TLS and no token if the servers have that.
//
// The machine has seen all Secrets and the key of the authority. If it is trusted less from now on, rotate both. A
// certificate for Config.TLS stays good for a server until you withdraw it.
//
// Errors: [ErrNoStore] on a worker, state.ErrNoAuthority, raftstore.ErrVersion while a server knows no workers,
// [ErrNodeInUse] for the only server, and raftstore.ErrNoMajority if the other servers would have no majority. After
// these errors the node runs on. The other errors are those of Shutdown and [Node.Leave].
func (n *Node) Demote(ctx context.Context) error { return n.wiring.demote(ctx) }

func (w *wiring) demote(ctx context.Context) error {
	switch {
	case w.Store == nil || w.parts.WatchOnly:
		return ErrNoStore
	case w.credentials == nil:
		return state.ErrNoAuthority
	case len(w.Store.Peers()) < 2:
		return fmt.Errorf("%w: %s is the only server", ErrNodeInUse, w.name)
	}

	if err := w.checkTakesWorkers(ctx); err != nil {
		return err
	}

	if err := w.checkMajorityRemains(ctx); err != nil {
		return err
	}

	errs, err := w.stepAside(ctx)
	if err == nil {
		err = w.ownRow().Demote(ctx, w.heartbeat.Session())
	}

	others := w.otherPeers()
	if err == nil {
		err = w.giveUpVote(ctx)
	}
	if err == nil {
		err = w.leaveGossip(ctx)
	}

	errs = append(errs, err, w.Close())
	if err != nil { // it may still have its vote
		return errors.Join(errs...)
	}

	errs = append(errs, w.retireCredentials(ctx, others))
	for _, name := range []string{"gossip", "secrets.key", "store"} { // no worker opens until the last is gone
		errs = append(errs, os.RemoveAll(filepath.Join(w.cfg.Dir, name)))
	}

	return errors.Join(errs...)
}

// preparePromotion lets a server take over the row of the worker that has had its directory.
func (w *wiring) preparePromotion() error {
	if !credentials.IsWorker(workerDir(w.cfg.Dir)) {
		return nil
	}
	key, err := w.openWorkerKey()
	if err != nil {
		return err
	}
	w.wasWorker = key.ID()
	return w.lockWorkerDir()
}

// completePromotion follows the server's first session, which has ended the worker's key.
func (w *wiring) completePromotion() error {
	if w.wasWorker == "" {
		return nil
	}
	return os.RemoveAll(workerDir(w.cfg.Dir))
}
