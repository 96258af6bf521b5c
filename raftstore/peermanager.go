package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/bootstrap"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// peerManager drives cluster membership: packages bootstrap and autopilot decide, and it carries out their decisions.
type peerManager struct {
	node            *raftNode
	life            *lifecycle
	writes          *proposer
	settings        *settingsReplicator
	bootstrapper    *bootstrap.Bootstrapper
	names           *nameGuard
	addresses       *addressGuard
	prober          *prober
	monitor         *quorumMonitor
	wakeup          wakeup // for runPeerLoop
	invalidHints    atomic.Uint64
	discoveryStatus atomic.Pointer[func() DiscoveryStatus]
	isDiscovering   atomic.Bool // Discover has been called
	hasDiscovered   atomic.Bool // a watch of peers has synced
	startedAt       atomic.Pointer[time.Time]

	changing   atomic.Bool // Raft may still be working on the last step
	handedOver atomic.Pointer[handedOver]
	timing     autopilot.Timing
	progress   autopilot.Progress

	// Used only by runPeerLoop.
	forgotten forgottenRecorder
	planner   autopilot.Planner
	lastStep  autopilot.Step // a repeated step is logged once

	loggedNeed, loggedWaiting string
	loggedWayBack             string
	loggedAt                  time.Time
	rejectionLoggedAt         time.Time
}

// newPeerManager needs a node that already listens.
func newPeerManager(n *raftNode, writes *proposer, settings *settingsReplicator, wake wakeup) *peerManager {
	survivor, _ := datadir.ParseSurvivor(n.cfg.RecoverFrom) // zero without the option
	prober := newProber(n)
	timing := autopilot.TimingFor(n.cfg.HeartbeatTimeout, n.cfg.DeadAfter)
	pm := &peerManager{
		node: n, life: n.life, writes: writes, settings: settings, wakeup: wake, prober: prober,
		monitor:   &quorumMonitor{node: n, prober: prober, writes: writes, wakeup: newWakeup(), peerLoop: wake},
		names:     &nameGuard{node: n, confirmedAt: map[datadir.NodeID]time.Time{}},
		addresses: &addressGuard{rpc: n.rpc, log: n.log, wakeup: wake, trials: map[datadir.NodeID]*addressTrial{}},
		planner:   autopilot.Planner{Timing: timing},
		bootstrapper: &bootstrap.Bootstrapper{
			Node: n, Identity: n.dir.Identity, RPC: n.rpc, Peers: n.peerTable, Logger: n.log,
			Join: n.cfg.Join, MayVote: n.acl.CanWriteAll, OnChange: wake.wakeLoop, RecoverySteps: n.cfg.RecoverySteps,
			Timeout: n.rpcTimeout(), StatusTTL: timing.StatusTTL, Stop: n.life.stopping,
			OutageAfter: timing.OutageAfter, Founders: n.cfg.Founders,
			ExpectsDiscovery: len(n.cfg.Founders) > 0 || n.cfg.AwaitDiscovery, Abandoned: survivor.Cluster,
		},
	}

	pm.monitor.learners = &learnerMonitor{node: n, prober: prober, writes: writes}

	pm.bootstrapper.Listens, pm.bootstrapper.IsSurvivor = n.cfg.listensForSurvivors(), n.cfg.IsSurvivor
	pm.bootstrapper.Servers, pm.bootstrapper.Go = n.autopilotServers, n.life.goUnlessStopping
	n.rpc.WatchCallers(pm.bootstrapper.NoteCaller)

	pm.timing, pm.progress.Timing = timing, timing
	pm.bootstrapper.AreMembersCommitted = pm.areMembersCommitted
	pm.bootstrapper.SilentSeeds = func() []string { return pm.askDiscovery().SilentSeeds }
	pm.bootstrapper.EmptySeeds = func() []string { return pm.askDiscovery().EmptySeeds }
	pm.bootstrapper.HasDiscovery = pm.hasDiscovery
	pm.bootstrapper.IsDiscoveryPending = pm.isDiscoveryPending
	pm.startedAt.Store(new(time.Now()))

	pm.forgotten.node = n
	pm.forgotten.load()
	return pm
}

func (pm *peerManager) areMembersCommitted() bool {
	_, isReady := pm.node.ReadyTerm()
	return isReady && !pm.changing.Load()
}

// runPeerLoop forms or finds the cluster. After that it announces this node to the leader or, on the leader, maintains
// the cluster's members and settings.
func (pm *peerManager) runPeerLoop() {
	if pm.node.dir.HasVerdict(datadir.Removed) {
		pm.life.stopOnFault(errRemovedWithAdvice)
		return
	}

	pm.startedAt.Store(new(time.Now())) // on a slow disk, Raft takes seconds to start
	pm.bootstrapper.StartListening()

	tellLoop := newWakeup()
	pm.life.goUnlessStopping(func() { pm.bootstrapper.RunTellLoop(tellLoop) })

	quick, slow := pm.node.cfg.HeartbeatTimeout/10, pm.node.cfg.HeartbeatTimeout
	timer := time.NewTimer(0)
	defer timer.Stop()

	<-timer.C
	for {
		tellLoop.wakeLoop()
		pm.bootstrapper.TrackOutage()
		pm.logWaiting()
		pm.logWayBack()
		pm.settings.rejectOldLeader()
		pm.settings.replicateSettings(time.Now())
		pm.updateQuorum()
		pm.observeMembers()
		pm.forgotten.saveChanges()
		pm.node.peerTable.NoteBearers(pm.node.autopilotServers())
		pm.node.peerTable.KeepStopsOf(pm.node.Voters())

		wait := slow
		if l := pm.node.leadership.Load(); l.self {
			pm.monitor.wakeup.wakeLoop() // the voters may have changed
			if pm.reconcileMembers() {
				wait = quick
			}
		} else {
			now := time.Now()
			pm.planner.FollowLeader(pm.node.peerTable.QuorumFrom(l.leader, now, pm.bootstrapper.StatusTTL), now)

			pm.bootstrapper.Announce()
			if pm.node.dir.Identity.Get().Cluster.IsZero() {
				if err := pm.bootstrapper.TryFormCluster(); err != nil {
					pm.node.FailStorage(err)
					return
				}
				wait = min(quick, cmp.Or(pm.bootstrapper.ListenTimeLeft(), quick))
			} else if l.leader == "" || !pm.node.isClusterMember(pm.node.id) {
				wait = quick
			}
		}

		if wait == slow {
			wait = pm.life.cadence.UntilTick(slow)
		}

		timer.Reset(wait)
		select {
		case <-timer.C:
		case <-pm.wakeup:
		case <-pm.life.stopping:
			return
		}
	}
}

// logWaiting logs what the node waits for when that changes. The errors of connections can differ with each attempt, so
// a change in them alone is logged only now and then.
func (pm *peerManager) logWaiting() {
	need := pm.bootstrapper.DescribeNeed()
	if need == pm.loggedNeed && time.Since(pm.loggedAt) < 10*pm.node.cfg.HeartbeatTimeout {
		return
	}
	w := pm.bootstrapper.WaitingFor()
	if w != "" && w != pm.loggedWaiting {
		pm.node.log.Info("waiting", "for", strings.TrimPrefix(w, "for "))
	}
	pm.loggedNeed, pm.loggedWaiting, pm.loggedAt = need, w, time.Now()
}

// logWayBack logs the advice for an outage when that changes.
func (pm *peerManager) logWayBack() {
	advice := pm.bootstrapper.DescribeWayBack()
	if advice != "" && advice != pm.loggedWayBack {
		pm.node.log.Warn("no majority", "advice", advice)
	}
	pm.loggedWayBack = advice
}

// autopilotView returns the autopilot's input. ok is false unless this node is a ready leader.
func (pm *peerManager) autopilotView() (v autopilot.View, ok bool) {
	term, ok := pm.node.ReadyTerm()
	if !ok {
		return v, false
	}

	v = pm.localView()
	v.Term = term
	return v, len(v.Servers) > 0
}

// localView returns what this node knows of the members, whether it leads or not.
func (pm *peerManager) localView() autopilot.View {
	servers := pm.node.autopilotServers()
	v := autopilot.View{Now: time.Now(), Self: pm.node.OwnStatus(), Statuses: pm.bootstrapper.RecentPeers()}
	v.Servers, v.Proof = servers, pm.monitor.currentProof()
	v.Hints, v.Forgotten = pm.node.peerTable.HintsAndForgotten()

	v.LastStatuses = make(map[datadir.NodeID]autopilot.PeerStatus, len(servers))
	for _, m := range servers {
		v.LastStatuses[m.ID] = pm.node.peerTable.StatusOf(m.ID)
	}

	return v
}

// updateQuorum renews the view of the quorum that a leader sends with each reply to an announcement.
func (pm *peerManager) updateQuorum() {
	var q autopilot.Quorum
	if view, leads := pm.autopilotView(); leads {
		q = autopilot.AssessQuorum(view, "")
		pm.progress.MarkStalled(&q, view)
	}
	pm.node.peerTable.SetOwnQuorum(q)
}

// reconcileMembers makes at most one change to the configuration, and reports whether to check again soon.
func (pm *peerManager) reconcileMembers() (more bool) {
	if pm.changing.Load() && !pm.node.awaitStableConfiguration() {
		return true
	}

	pm.changing.Store(false)
	v, ok := pm.autopilotView()
	if !ok || pm.writes.transferring.Load() {
		return true
	}

	pm.addresses.hideUnconfirmed(&v)
	step, soon := pm.planner.NextStep(v)
	pm.handedOver.Store(&handedOver{term: v.Term, nodes: pm.planner.HandedOver})
	for _, c := range pm.planner.NameConflicts {
		pm.names.confirmConflict(c)
	}

	for _, t := range pm.planner.ReachabilityChanges {
		switch {
		case t.Unreachable && v.LastStatuses[t.ID].YieldsVote && !slices.Contains(pm.node.Voters(), t.ID):
			pm.node.log.Info("a peer has stopped", "peer", string(t.ID))
		case t.Unreachable:
			pm.node.log.Warn("a peer is unreachable", "peer", string(t.ID))
			pm.node.notices.Send(Notice{Kind: NoticeUnreachable, Peer: t.ID.Name()})
		default:
			pm.node.log.Info("a peer is reachable again", "peer", string(t.ID))
			pm.node.notices.Send(Notice{Kind: NoticeReachable, Peer: t.ID.Name()})
		}
	}

	if step.Kind == autopilot.None {
		pm.lastStep = step
		return soon
	}

	isPromotion := step.Kind == autopilot.AddVoter && !slices.Contains(pm.node.Voters(), step.ID)
	if isPromotion && !pm.confirmCandidate(step.ID, v.Term) {
		return true
	}
	isRetirement := step.Kind == autopilot.Remove && slices.Contains(pm.node.Voters(), step.ID) &&
		(v.LastStatuses[step.ID].YieldsVote || !pm.node.isOverdue(step.ID))
	if (step.Kind == autopilot.Demote || isRetirement) && !pm.confirmMajorityWithout(step.ID, v.Term) {
		return true
	}

	// A transfer may have begun during the probes, and its successor must keep the vote.
	if pm.writes.transferring.Load() {
		return true
	}

	if step != pm.lastStep {
		pm.lastStep = step
		pm.node.log.Info("changing the configuration",
			"change", step.Kind.String(), "peer", string(step.ID), "reason", step.Reason)
	}

	pm.changing.Store(true) // a later pass sees the result
	const index = 0         // of the configuration to change: any, because Raft does not report it
	id, addr, wait := raft.ServerID(step.ID), datadir.RaftAddress(step.Addr, step.ID), pm.node.cfg.HeartbeatTimeout
	switch step.Kind {
	case autopilot.AddLearner:
		pm.node.raft.AddNonvoter(id, addr, index, wait)
	case autopilot.AddVoter:
		pm.node.raft.AddVoter(id, addr, index, wait)
	case autopilot.Demote:
		pm.node.raft.DemoteVoter(id, index, wait)
	case autopilot.Remove:
		pm.node.raft.RemoveServer(id, index, wait)
	case autopilot.TransferLeadership:
		pm.life.goUnlessStopping(func() { _ = pm.writes.transferLeadership(step.ID) })
	}

	return true
}

// confirmCandidate reports whether a learner passes the probes while this node still leads in term. A status outlives
// its node by seconds, and a vote for a node that has just stopped can cost the majority, if a voter is down too.
func (pm *peerManager) confirmCandidate(id datadir.NodeID, term uint64) bool {
	round := pm.prober.runRound(pm.life.ctx, []datadir.NodeID{pm.node.id, id})
	hasFault := slices.ContainsFunc(round.Faults(), func(f proof.Finding) bool { return f.Concerns(id) })
	if hasFault || !round.HasReport(id) {
		if time.Since(pm.rejectionLoggedAt) >= time.Minute {
			pm.rejectionLoggedAt = time.Now()
			pm.node.log.Warn("a learner gets no vote, because it fails the probes",
				"peer", string(id), "problems", newQuorumProblems(round.Faults()))
		}

		pm.node.peerTable.ExpireStatus(id, time.Now(), pm.bootstrapper.StatusTTL)
		pm.planner.RecordRejection(id, time.Now())
		return false
	}

	current, leads := pm.node.ReadyTerm()
	return leads && current == term
}

// confirmMajorityWithout reports whether the other voters that pass the probes are a majority, while this node still
// leads in term. A demotion that counted on voters that have just stopped could not be undone without them.
func (pm *peerManager) confirmMajorityWithout(id datadir.NodeID, term uint64) bool {
	view, err := pm.probeVoters(pm.life.ctx, id)
	return err == nil && view.Term == term && autopilot.Removable(view, id)
}

func (pm *peerManager) followDiscovery(ctx context.Context, peers iter.Seq2[clusterparts.Event[Peer], error]) error {
	for ev, err := range peers {
		if err != nil {
			return fmt.Errorf("raftstore: discovering peers: %w", err)
		}

		switch ev.Op {
		case clusterparts.Put:
			pm.recordPeerHint(ev.Value)
		case clusterparts.Delete:
			pm.node.peerTable.DeleteHint(ev.Key, pm.node.autopilotServers())
			pm.node.peerTable.SetHintRefusal(ev.Key, "")
		case clusterparts.Synced:
			pm.hasDiscovered.Store(true)
		}

		if ctx.Err() != nil {
			return ctx.Err()
		}
	}

	return errors.New("raftstore: the watch of peers ended without an error")
}

func (pm *peerManager) recordPeerHint(p Peer) {
	bad, addr := datadir.CheckNodeName(p.Name), p.Host
	if p.Addr.IsValid() {
		addr = p.Addr.String()
	}

	if bad == "" && addr != "" {
		_, bad = rpc.CheckAddresses(addr, addr)
		bad = cmp.Or(bad, rpc.CheckHostPort(addr))
	}

	pm.node.peerTable.SetHintRefusal(p.Name, bad)
	if bad != "" {
		pm.invalidHints.Add(1)
		pm.node.log.Warn("ignoring an invalid peer", "peer", p.Name, "addr", addr, "reason", bad)
		return
	}

	h := autopilot.Hint{
		Boot: p.Boot, State: autopilot.State(p.State), Learner: p.Learner, Gone: p.Gone || p.State == PeerLeft,
		Degraded: p.Degraded, ViewAgrees: p.ViewAgrees, Zone: p.Zone, Addr: addr,
	}
	if pm.node.peerTable.SetHint(p.Name, h, pm.node.autopilotServers()) {
		pm.wakeup.wakeLoop()
	}
}

// scheduleRemoval marks a node as forgotten. Announcements spread the mark, and the leader acts on it.
func (pm *peerManager) scheduleRemoval(id datadir.NodeID) {
	pm.node.peerTable.Forget(id)
	pm.wakeup.wakeLoop()
}

// forgetAsLeader schedules a peer's removal if a healthy majority would remain.
func (pm *peerManager) forgetAsLeader(ctx context.Context, id datadir.NodeID) error {
	view, ok := pm.autopilotView()
	if !ok {
		return ErrNotLeader
	}

	// The last round may have missed a voter that is back, or the fault of an idle disk.
	unproven := view
	unproven.Proof = proof.Proof{}
	isNewLoss := slices.Contains(pm.node.Voters(), id) && !slices.Contains(view.Self.Forgotten, id)
	needsProbes := isNewLoss || !autopilot.Removable(view, id)
	if needsProbes && autopilot.Removable(unproven, id) {
		probed, err := pm.probeVoters(ctx, id)
		if err != nil {
			return err
		}
		view = probed
	}

	if !autopilot.Removable(view, id) {
		if pm.node.isNewLeader() { // the caller asks again
			return ErrNotLeader
		}
		return ErrNoMajority
	}

	pm.scheduleRemoval(id)
	return nil
}

func (pm *peerManager) handleForget(body []byte, reply rpc.ReplyFunc) {
	id := datadir.NodeID(body)
	pm.life.goUnlessStopping(func() {
		switch err := pm.forgetAsLeader(pm.life.ctx, id); {
		case errors.Is(err, ErrNoMajority):
			reply(rpc.Refused, []byte("no majority would be left"))
		case err != nil:
			reply(rpc.NotLeader, nil)
		default:
			reply(rpc.OK, nil)
		}
	})
}

// forgetNodes asks the leader to remove the nodes one at a time, until the local configuration no longer has them.
func (pm *peerManager) forgetNodes(ctx context.Context, ids []datadir.NodeID) error {
	tick := time.NewTicker(pm.node.cfg.HeartbeatTimeout / 10)
	defer tick.Stop()

	answer := make(chan error, 1)
	asked := false
	for {
		ids = slices.DeleteFunc(ids, func(id datadir.NodeID) bool { return !pm.node.isClusterMember(id) })
		if len(ids) == 0 {
			return nil
		}

		id := ids[len(ids)-1]
		if l := pm.node.leadership.Load(); !asked && l.leader != "" {
			asked = true
			if l.self {
				answer <- pm.forgetAsLeader(ctx, id)
			} else {
				pm.node.rpc.ClientFor(l.leader).Call(rpc.KindForget, []byte(id), func(_ []byte, err error) {
					answer <- err
				})
			}
		}

		select {
		case err := <-answer:
			asked = false
			switch {
			case errors.Is(err, ErrNoMajority), rpc.IsRefusedCall(err):
				return fmt.Errorf("raftstore: forgetting %s: %w", id, ErrNoMajority)
			case errors.Is(err, ErrDenied):
				return fmt.Errorf("raftstore: forgetting %s: %w", id, err)
			case err == nil:
				pm.scheduleRemoval(id) // so that the next leader learns of it too
			}

			select {
			case <-tick.C: // then ask again, because the leader may have changed
			case <-ctx.Done():
			case <-pm.life.stopping:
			}
		case <-tick.C:
		case <-ctx.Done():
			return wrapErrors(ErrNoLeader, ctx.Err())
		case <-pm.life.stopping:
			return pm.life.stopReason()
		}
	}
}
