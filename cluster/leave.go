package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Leave takes this node out of the cluster for good, and closes the node. Leave drains the node, stops the pods of
// DaemonSets, removes the node's row, rules and routes, and gives up its vote and its credentials. Config.Dir stays,
// with the directories of the node's claims; package cluster/uninstall removes it.
//
// Leave first checks that the other servers would have a majority. If not, Leave fails with raftstore.ErrNoMajority and
// changes nothing. If a voter fails during the drain, Leave ends the drain and fails with the same error. If the drain
// fails, Leave returns its error, and the node keeps running and draining. After the drain the node always closes. A
// server that could not give up its vote keeps its credentials, so that it can open again.
//
// Leave fails with a *[LossError], and changes nothing, if the node has the data of a claim or of a persistent volume,
// or is the only server of a cluster that has workers. If data comes to the node during the drain, Leave ends the drain
// and fails likewise. [Node.LeaveWith] can force the departure, and package cluster/mover can move the data first.
// The files of a pod with KeepFiles count as such data, unless the drain saves the pod. So does a pod that the drain
// would delete, and that nothing would replace.
//
// Servers leave one at a time: Leave waits while another server leaves or is demoted. If the server is the only one
// after that wait, Leave fails with [ErrNodeInUse] and changes nothing.
//
// A server first copies the data of its addons, such as images, to other servers: see Attachment.HandOver. Data that no
// other server takes gives a *[LossError] too.
func (n *Node) Leave(ctx context.Context) error { return n.wiring.leave(ctx, RemoveOptions{}) }

// LeaveWith is [Node.Leave] with options. After a forced leave, the pods of the node's claims wait until the node joins
// again or the claims are deleted.
func (n *Node) LeaveWith(ctx context.Context, opts RemoveOptions) error {
	return n.wiring.leave(ctx, opts)
}

func (w *wiring) leave(ctx context.Context, opts RemoveOptions) error {
	if err := w.checkLossIsWanted(ctx, opts); err != nil {
		return err
	}
	return w.role.leaveCluster(ctx, opts)
}

// checkLossIsWanted comes before the drain and again after it, since a claim can come to the node until it is drained.
func (w *wiring) checkLossIsWanted(ctx context.Context, opts RemoveOptions) error {
	if opts.Force {
		return nil
	}
	return w.role.checkNothingIsLost(ctx)
}

// evictAll tells the cluster that the node goes, and stops the pods that a drain leaves. If the cluster has not heard
// of it, evictAll returns err; otherwise errs has what else has failed.
func (w *wiring) evictAll(ctx context.Context) (errs []error, err error) {
	w.shuttingDown.Store(true)
	errs = w.endAddons(ctx)

	if err := w.heartbeat.AnnounceAbsence(ctx); err != nil {
		return nil, fmt.Errorf("cluster: announcing the departure: %w", err)
	}

	if w.agent != nil {
		errs = append(errs, w.agent.EvictAll(ctx))
	}

	return errs, nil
}

// cleanMachine removes what a closed node leaves on its machine for its next start.
func (w *wiring) cleanMachine() error {
	networkErr := w.network.Remove()
	reserveErr := pressure.RemoveReserve(w.cfg.Dir)
	addonsErr := w.removeAddons()
	return errors.Join(networkErr, reserveErr, addonsErr)
}

func (w *worker) leaveCluster(ctx context.Context, opts RemoveOptions) error {
	if err := w.drainSelf(ctx, opts); err != nil {
		return err
	}

	errs, err := w.evictAll(ctx)
	if err != nil {
		return errors.Join(err, w.Close())
	}

	errs = append(errs, w.heartbeat.RemoveRow(ctx))
	errs = append(errs, w.Close())
	errs = append(errs, w.cleanMachine())
	errs = append(errs, removeCredentials(w.cfg.Dir))
	return errors.Join(errs...)
}

// drainSelf uses the worker's own attributes, since the rest of its row is the operator's.
func (w *worker) drainSelf(ctx context.Context, opts RemoveOptions) error {
	wasDraining := w.currentAttributes().Draining
	readyErr := w.waitReady(ctx)

	// Also if the wait has failed, since a drain goes on after ctx has ended.
	setErr := w.setAttributes(func(a *membership.Attributes) { a.Draining = true })
	if err := cmp.Or(readyErr, setErr); err != nil {
		return err
	}

	if err := w.drainer.AwaitOwnDrain(ctx, w.name); err != nil {
		return err
	}

	refusal := w.checkLossIsWanted(ctx, opts)
	if !errors.As(refusal, new(*LossError)) {
		return refusal
	}

	return errors.Join(refusal, w.setAttributes(func(a *membership.Attributes) { a.Draining = wasDraining }))
}

func (s *server) leaveCluster(ctx context.Context, opts RemoveOptions) error {
	hadOtherPeers := s.hasOtherPeers()
	s.awaitsDeparture.Store(true)
	endTurn, err := s.awaitTurnToDepart(ctx)
	s.awaitsDeparture.Store(false)
	if err != nil {
		return err
	}
	defer endTurn()

	if hadOtherPeers && !s.hasOtherPeers() && !opts.Force {
		return fmt.Errorf("%w: %s is the only server, since the others have just left", ErrNodeInUse, s.name)
	}

	return s.leaveInTurn(ctx, opts)
}

func (s *server) leaveInTurn(ctx context.Context, opts RemoveOptions) error {
	if err := s.checkMajorityRemains(ctx); err != nil {
		return err
	}

	var onlyHere []string
	if s.hasRow() {
		if err := s.drainSelf(ctx, opts); err != nil {
			return err
		}
		if opts.Force {
			onlyHere = s.handOverWhatCanMove(ctx)
		}
	}

	errs, err := s.leaveNodes(ctx)
	if err != nil {
		return errors.Join(err, s.Close())
	}

	others := s.otherPeers()
	isLastServer := !s.hasOtherPeers()
	if err := s.giveUpVote(ctx); err != nil { // the cluster may need this server again
		return errors.Join(append(errs, err, s.Close())...)
	}

	errs = append(errs, s.leaveGossip(ctx))
	errs = append(errs, s.Close())
	if s.Store != nil {
		errs = append(errs, s.cleanMachine())
		errs = append(errs, s.retireCredentials(ctx, others))
	}

	if !isLastServer {
		s.noteDeparture(onlyHere)
	}

	return errors.Join(errs...)
}

// leaveNodes is evictAll for a server, which also hands over its leadership and removes its row.
func (s *server) leaveNodes(ctx context.Context) (errs []error, err error) {
	if !s.hasRow() {
		s.shuttingDown.Store(true)
		return s.endAddons(ctx), nil
	}

	errs, err = s.evictAll(ctx)
	if err != nil {
		return nil, err
	}

	s.election.Resign(ctx)
	return append(errs, s.heartbeat.RemoveRow(ctx)), nil
}

// hasOtherPeers reports whether the node has a store of its own, which it shares with other servers.
func (s *server) hasOtherPeers() bool { return s.parts.Store != nil && len(s.Store.Peers()) > 1 }

// checkMajorityRemains fails if the store would refuse to remove this node.
func (s *server) checkMajorityRemains(ctx context.Context) error {
	if !s.hasOtherPeers() {
		return nil
	}

	err := s.Store.CheckForget(ctx, s.cfg.Name)
	if errors.Is(err, raftstore.ErrNoMajority) {
		return fmt.Errorf("cluster: %s stays, since too few of the other servers are up and vote: %w",
			s.cfg.Name, raftstore.ErrNoMajority)
	}

	return err
}

// drainSelf checks the majority and the data again after the drain, which can take long.
func (s *server) drainSelf(ctx context.Context, opts RemoveOptions) error {
	before, err := s.Nodes.Get(ctx, s.name)
	if err != nil {
		return fmt.Errorf("cluster: reading the row of node %s: %w", s.name, err)
	}

	if err := s.drainer.Drain(ctx, s.name); err != nil {
		return err
	}

	refusal := s.checkMajorityRemains(ctx)
	if refusal == nil {
		refusal = s.checkLossIsWanted(ctx, opts)
	}
	if !errors.Is(refusal, raftstore.ErrNoMajority) && !errors.As(refusal, new(*LossError)) {
		return refusal
	}

	_, err = s.drainer.SetDraining(ctx, s.name, before.Value.Draining)
	return errors.Join(refusal, err)
}

// giveUpVote takes the node out of the store's peers, while the node still counts towards the majority that has to
// agree.
func (s *server) giveUpVote(ctx context.Context) error {
	s.stoppingParts.Store(true)
	if !s.hasOtherPeers() {
		return nil
	}

	if err := s.Store.Retire(ctx); err != nil {
		return fmt.Errorf("cluster: giving up the vote of %s: %w", s.name, err)
	}

	return nil
}

// leaveGossip comes after giveUpVote, since the store takes a member that has left for one that may be removed.
func (s *server) leaveGossip(ctx context.Context) error {
	if s.parts.Gossip == nil {
		return nil
	}
	return s.Members.Leave(ctx)
}
