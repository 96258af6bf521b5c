package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// GracefulStop is [Store.RequestDemotion] and then [Store.Shutdown]. Call it at SIGTERM in a program that cannot tell a
// restart from a scale-down or a replacement. The store is closed afterwards, whatever the result. nil means that all
// that could be handed over has been. While members are silent, GracefulStop can take until ctx's deadline;
// [Store.Close] ends it immediately.
//
// Errors: those of RequestDemotion and Shutdown.
func (s *Store) GracefulStop(ctx context.Context) error {
	demotion, cancel := s.leaveTimeForTransfer(ctx)
	defer cancel()

	s.node.isShuttingDown.Store(true)
	s.life.lockCalls.pause() // a long handover would leave the functions of Lead no time to return
	err := s.RequestDemotion(demotion)
	return errors.Join(err, s.Shutdown(ctx))
}

// Shutdown stops the node for a restart, and changes no voter. It cancels the functions of [Store.Lead], and releases
// their locks once they have returned. Calls that wait for a lock leave its queue, and fail with
// clusterparts.ErrClosed. Other held locks expire, since their callers may still be working. If the voters that stay
// are no quorum, Shutdown also waits for the functions on other nodes whose contexts have ended, so that all can save
// their state when they stop together. It then sends the node's clients to other nodes, transfers leadership, tells
// the members that it stops, and closes the store.
//
// If ctx ends first, Shutdown closes the store immediately. Without a deadline, it waits 60 heartbeat timeouts for the
// functions of Lead, so do not call it from one. If the node may not return, call [Store.GracefulStop] instead.
//
// A node whose discovery source has left ([DiscoveryStatus.HasLeft]) is retired first, unless it is the last one or a
// [Config.Learner]. Shutdown then also returns the errors of [Store.Retire]. Such a node can join again with its
// directory.
func (s *Store) Shutdown(ctx context.Context) error {
	preparation, cancel := s.leaveTimeForTransfer(ctx)
	defer cancel()

	s.node.isShuttingDown.Store(true)
	s.life.lockCalls.pause()
	s.awaitLockCalls(preparation)
	s.awaitOthersWork(preparation)
	err := s.retireIfLeft(preparation)
	s.dismissClients(ctx)

	if _, isSelf := s.node.Leader(); isSelf && len(s.node.Voters()) > 1 {
		_ = s.TransferLeadership(ctx, "") // on failure an election finds the next leader
	}

	s.announceShutdown(ctx)
	return errors.Join(err, s.Close())
}

// announceShutdown is the node's last word. Followers do not hear each other, so one that stops later would otherwise
// wait for the silent node. Nothing that a learner decides depends on another learner.
func (s *Store) announceShutdown(ctx context.Context) {
	n := s.node
	if s.life.isStopping() {
		return
	}

	listeners := n.Voters()
	if slices.Contains(listeners, n.id) {
		listeners = n.Members()
	}
	s.peers.awaitTold(ctx, n.rpcTimeout(), s.peers.bootstrapper.Tell(listeners))
}

func (s *Store) retireIfLeft(ctx context.Context) error {
	n := s.node
	if n.cfg.Learner || s.life.isStopping() || len(n.OtherMembers()) == 0 || !s.peers.askDiscovery().HasLeft {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, s.timeLeft(ctx))
	defer cancel()

	n.hasLeft.Store(true)
	s.life.goUnlessStopping(func() { s.stopOnceRemoved(ctx) })

	err := s.Retire(ctx)
	if len(n.OtherMembers()) == 0 { // they have retired meanwhile
		return nil
	}
	return err
}

// stopOnceRemoved ends a retirement at any step. The leader may act on its own discovery source first, and may then
// stop before it has told this node. A node that has yet to see its own addition has no vote, and need not wait either.
func (s *Store) stopOnceRemoved(ctx context.Context) {
	isRemoved := func() bool { return !s.node.isClusterMember(s.node.id) }

	s.life.pollFor(ctx, s.timeLeft(ctx), isRemoved)
	if isRemoved() {
		s.life.beginStop(ErrRemoved)
	}
}

// Retire removes this node from its cluster for good, and closes the store. It returns nil only when the node can be
// switched off: a standby has its vote if there was one, and the removal is committed. Locks and clients are treated as
// by [Store.Shutdown]. Any number of nodes may retire at once, down to the last one. To join again, a node needs an
// empty directory. The store stops with ErrRemoved.
//
// After an error the store stays open, because the cluster may need its vote. Call Retire again; the removal may also
// still happen by itself. Lead campaigns again, but other calls for a lock may have failed as at a shutdown.
//
// Errors: ErrNoMajority if this is the last node that can vote, or too few other voters are healthy; ErrDenied; ctx's
// error joined with ErrNoLeader; or the reason why the store stopped.
func (s *Store) Retire(ctx context.Context) error {
	s.node.retiring.Add(1)
	defer s.node.retiring.Add(-1)

	if err := s.removeSelf(ctx); err != nil && !errors.Is(s.life.errIfStopping(), ErrRemoved) {
		return fmt.Errorf("raftstore: retiring %s: %w", s.node.cfg.Name, s.explainRetirement(ctx, err))
	}
	return s.Close()
}

func (s *Store) removeSelf(ctx context.Context) error {
	n := s.node

	// A new node must see its own addition before it can see its removal.
	if err := s.WaitReady(ctx); err != nil {
		return err
	}

	// A leader cannot be removed while it is the only voter.
	if len(n.Voters()) == 1 {
		if err := s.peers.awaitHandover(ctx); err != nil {
			return err
		}
	}
	if err := s.awaitRemovable(ctx); err != nil {
		return err
	}

	// A removed node can no longer write.
	resume := s.life.lockCalls.pause()
	defer resume()
	s.awaitLockCalls(ctx)
	s.dismissClients(ctx)

	if err := s.awaitOwnRemoval(ctx); err != nil {
		n.rpc.ReadmitClients()
		return err
	}

	s.life.beginStop(ErrRemoved) // before the calls for locks resume
	return nil
}

// awaitRemovable fails promptly for a caller of Retire, who keeps the node running. A node that has left closes after
// a failure, so it waits for the silent voters.
func (s *Store) awaitRemovable(ctx context.Context) error {
	n := s.node
	for {
		err := s.peers.checkRemoval(ctx, n.id)
		if !errors.Is(err, ErrNoMajority) || !n.hasLeft.Load() || s.describeMembers().EndsCluster() {
			return err
		}
		if ended := s.life.sleepUnlessStopped(ctx, n.cfg.HeartbeatTimeout); ended != nil {
			return wrapErrors(err, ended)
		}
	}
}

func (s *Store) awaitOwnRemoval(ctx context.Context) error {
	n := s.node
	if !n.hasLeft.Load() {
		return s.peers.forgetNodes(ctx, []datadir.NodeID{n.id})
	}

	n.asksForRemoval.Store(true)
	for n.isClusterMember(n.id) {
		if members := s.describeMembers(); members.Votes && members.Voters == 1 && members.EndsCluster() {
			return ErrNoMajority
		}

		s.peers.wakeup.wakeLoop() // it tells the leader
		if err := s.peers.pause(ctx); err != nil {
			return err
		}
	}
	return nil
}

// leaveTimeForTransfer returns a context that ends a little before ctx's deadline.
func (s *Store) leaveTimeForTransfer(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return context.WithCancel(ctx)
	}

	reserve := min(s.node.rpcTimeout(), time.Until(deadline)/2)
	return context.WithDeadline(ctx, deadline.Add(-reserve))
}

// timeLeft is the time until ctx's deadline, or else the limit of a handover, so that a shutdown always ends.
func (s *Store) timeLeft(ctx context.Context) time.Duration {
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		return time.Until(deadline)
	}
	return s.peers.timing.HandoverLimit
}

// awaitLockCalls waits until the paused calls have returned, and then briefly for their keys to be deleted.
func (s *Store) awaitLockCalls(ctx context.Context) {
	s.life.pollFor(ctx, s.timeLeft(ctx), s.life.lockCalls.isIdle)
	s.life.pollFor(ctx, 3*s.node.rpcTimeout(), func() bool {
		return s.leases.renewer.revoking.Load() == 0 || s.peers.bootstrapper.LacksQuorum() || s.HasStoppedQuorum()
	})
}

func (s *Store) dismissClients(ctx context.Context) {
	timeout := s.node.rpcTimeout()
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2) // a silent client must leave time for the transfer
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s.node.rpc.DismissClients(ctx)
}
