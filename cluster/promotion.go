package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// Demote prepares a server to become a worker, and closes the node. Demote works like [Node.Shutdown], after which the
// server gives up its vote and its credentials, and removes its replica and its keys from Config.Dir. Then open the
// node with a worker's token for its Name. The node keeps its row, its claims, and the pods that survive its process.
//
// Demote waits while another server leaves or is demoted.
//
// Promotion needs no call. Shut the worker down, and open it with a server's token, or with Config.TLS and no token if
// the servers use Config.TLS.
//
// The machine of a server has seen all Secrets and the key of the CA. If the machine is trusted less from now on,
// rotate both. A certificate for Config.TLS stays valid for a server until you withdraw it.
//
// Errors: [ErrNoStore] on a worker, state.ErrNoAuthority, raftstore.ErrVersion while a server is too old to take
// workers, [ErrNodeInUse] for the only server, and raftstore.ErrNoMajority if the other servers would have no majority.
// After these errors the node keeps running. The other errors are the errors of Shutdown and [Node.Leave].
func (n *Node) Demote(ctx context.Context) error { return n.server.demote(ctx) }

func (s *server) demote(ctx context.Context) error {
	if err := s.checkDemotion(ctx); err != nil {
		return err
	}

	endTurn, err := s.awaitTurnToDepart(ctx)
	if err != nil {
		return err
	}
	defer endTurn()

	if err := s.checkDemotion(ctx); err != nil { // another server may have departed meanwhile
		return err
	}

	errs, err := s.stepDown(ctx)
	if err == nil {
		err = s.ownRow().Demote(ctx, s.heartbeat.Session())
	}

	others := s.otherPeers()
	if err == nil {
		err = s.giveUpVote(ctx)
	}
	if err == nil {
		err = s.leaveGossip(ctx)
	}

	errs = append(errs, err, s.Close())
	if err != nil { // it may still have its vote
		return errors.Join(errs...)
	}

	errs = append(errs, s.retireCredentials(ctx, others))
	for _, name := range []string{"gossip", "secrets.key", "store"} { // no worker opens until the last is gone
		if err := platform.RemoveAll(filepath.Join(s.cfg.Dir, name)); err != nil {
			errs = append(errs, fmt.Errorf("cluster: removing the data of server %s: %w", s.name, err))
		}
	}

	return errors.Join(errs...)
}

// checkDemotion returns the errors after which the server runs on.
func (s *server) checkDemotion(ctx context.Context) error {
	switch {
	case !s.hasRow():
		return ErrNoStore
	case s.credentials == nil:
		return state.ErrNoAuthority
	case len(s.Store.Peers()) < 2:
		return fmt.Errorf("%w: %s is the only server", ErrNodeInUse, s.name)
	}

	if err := s.checkTakesWorkers(ctx); err != nil {
		return err
	}

	return s.checkMajorityRemains(ctx)
}

// preparePromotion lets a server take over the row of the worker that has had its directory.
func (s *server) preparePromotion() error {
	if !credentials.IsWorker(workerDir(s.cfg.Dir)) {
		return nil
	}
	key, err := s.openWorkerKey()
	if err != nil {
		return err
	}
	s.wasWorker = key.ID()
	return s.lockWorkerDir()
}

// completePromotion follows the server's first session, which has ended the worker's key.
func (s *server) completePromotion() error {
	if s.wasWorker == "" {
		return nil
	}

	if err := platform.RemoveAll(workerDir(s.cfg.Dir)); err != nil {
		return fmt.Errorf("removing the directory that the node had as a worker: %w", err)
	}

	return nil
}
