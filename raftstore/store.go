package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/loglimit"
	"github.com/clusterparts/clusterparts/raftstore/internal/consistency"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/fsm"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Store is one node of a cluster: a replica of the state, and the means to change it. All methods work on every node
// and are safe for concurrent use.
type Store struct {
	life *lifecycle
	node *raftNode
	done chan struct{} // closed when tearDownParts has finished

	writes    *proposer
	reads     *readIndexer
	leases    *leaseManager
	run       *lockRun
	peers     *peerManager
	settings  *settingsReplicator
	expirer   *keyExpirer
	failover  *fastFailover
	snapshots *snapshotter
	checker   *consistency.Checker

	lockQueues *lock.Queues
}

// Open starts a node from its directory and returns once it listens and has loaded its data. [Store.WaitReady] waits
// for the cluster.
//
// Errors: joined *clusterparts.FieldErrors for the Config; ErrDirInUse, ErrForeignDir, ErrRecovering, ErrVersion or
// ErrStorage for the directory, with a *wal.CorruptError if a file is damaged; ErrListen, possibly with ErrAddrInUse,
// for the address. On error nothing stays open.
func Open(cfg Config) (*Store, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	if err := cfg.checkExposure(cfg.Listen); err != nil {
		return nil, err
	}

	cfg.BootstrapExpect = cfg.foundingSize()
	if cfg.RecoverFrom != "" {
		cfg.BootstrapExpect = 0
	}
	if err := recoverIfAsked(cfg); err != nil {
		return nil, err
	}

	s := &Store{done: make(chan struct{})}
	log := loglimit.Wrap(cfg.Logger, slog.LevelWarn).With("node", cfg.Name)
	s.life = newLifecycle(log, s.disconnectAndTearDown)
	s.node = newRaftNode(cfg, s.life)
	if err := s.assembleParts(); err != nil {
		_ = s.Close()
		return nil, fmt.Errorf("raftstore: opening %s: %w", cfg.Dir, err)
	}

	s.startPartLoops()
	_ = s.node.replica.awaitReplay() // the node already runs, so Done and Err report a fault
	s.node.isOpen.Store(true)
	return s, nil
}

// assembleParts opens the directory, binds the address, creates the parts and starts Raft.
func (s *Store) assembleParts() error {
	n := s.node
	s.reads = newReadIndexer(n)
	s.writes = newProposer(n, s.reads)
	s.leases = newLeaseManager(n, s.writes.queue, s.reads)
	s.expirer = newKeyExpirer(n, s.writes.queue)
	s.failover = newFastFailover(n)
	s.snapshots = newSnapshotter(n)
	s.lockQueues = &lock.Queues{View: func() *mvcc.View { return n.fsm.View() }}
	if err := n.openDataDir(); err != nil {
		return err
	}

	if err := n.listenForPeers(s.dispatchRequest, s.failover.onRaftConnClosed, newClientServer(s, nil)); err != nil {
		return err
	}

	s.snapshots.measureUsage()
	s.run = beginLockRun(n)

	peerLoop := newWakeup()
	s.settings = &settingsReplicator{node: n, queue: s.writes.queue, recheck: peerLoop}
	s.peers = newPeerManager(n, s.writes, s.settings, peerLoop)
	s.checker = newConsistencyChecker(n)
	return n.startRaft(fsm.New(fsm.Config{
		Out: s.writes.queue, MaxVersion: n.maxEntryVersion, Stop: s.life.errIfStopping,
		OnLeases: s.leases.router.Leader.Touch, OnHashCheck: s.checker.Submit, OnFault: n.FailStorage,
	}))
}

// startPartLoops begins to serve peers and starts the store's long-running goroutines.
func (s *Store) startPartLoops() {
	n := s.node
	// Asked before the loops start: one of them may found a cluster and campaign, and a second campaign ends that term.
	servers := n.raftServers()
	isOnlyMember := len(servers) == 1 && datadir.NodeID(servers[0].ID) == n.id && servers[0].Suffrage == raft.Voter

	n.rpc.Serve()
	for _, loop := range []func(){
		n.replica.replayLog,
		s.syncAndRecord,
		s.releaseCrashedLocks,
		s.watchLeadership,
		s.writes.runSendLoop,
		s.writes.runAppendLoop,
		n.transport.RunInbound,
		n.transport.RunCommitPush,
		s.peers.runPeerLoop,
		s.peers.monitor.runMonitorLoop,
		s.leases.renewer.runRenewalLoop,
		s.leases.runExpiryLoop,
		s.expirer.runLoop,
		s.snapshots.runSnapshotLoop,
		s.checker.Run,
		func() { n.fsm.Hub.Run(n.fsm.TakeViews, n.fsm.WatchSignal, s.life.stopping) },
		s.reads.runReadLoop,
	} {
		s.life.goUnlessStopping(loop)
	}

	if isOnlyMember {
		n.Campaign() // no other node could lead
	}
}

// syncAndRecord catches up with the leader unless the replay has synced the replica, so that local reads work when the
// leader is gone again. Then it keeps the record for the next start.
func (s *Store) syncAndRecord() {
	r := s.node.replica
	if r.awaitReplay() != nil {
		return
	}

	if !r.isSynced() {
		if _, err := s.reads.linearizableView(s.life.ctx); err != nil {
			return // the store stops
		}
	}

	r.recorder.runRecordLoop()
}

// disconnectAndTearDown cuts the node off at once and does the rest in the background, because it may be called on a
// goroutine that the teardown waits for.
func (s *Store) disconnectAndTearDown() {
	if s.node.rpc != nil {
		s.node.rpc.Disconnect()
	}
	go s.tearDownParts() // Close waits for it
}

func (s *Store) tearDownParts() {
	defer close(s.done)
	s.node.shutdownRaft()
	s.writes.queue.Close(s.life.stopReason())
	s.life.goroutines.Wait()
	if s.run != nil {
		endLockRun(s.node, s.run)
	}
	if err := s.node.closeConnectionsAndFiles(); err != nil {
		s.life.recordCloseError(err)
	}

	// Notices end last, so that the fault that stopped the node is still delivered.
	if err := s.life.stopReason(); !errors.Is(err, errClosed) {
		s.node.notices.Send(Notice{Kind: NoticeStopped, Err: err})
	}

	s.node.notices.Close()
}

// Close stops the node immediately. Close returns once all files and connections are closed, Raft has stopped, and the
// store's goroutines have ended; a few idle goroutines of Raft's transport exit just afterwards. Close returns an error
// only if closing the files failed.
func (s *Store) Close() error {
	s.life.beginStop(errClosed)
	<-s.done
	if err := s.Err(); errors.Is(err, ErrStorage) && errors.Is(err, errClosed) {
		return err
	}
	return nil
}

// Done is closed when the node has stopped, after Close or because of a failure.
func (s *Store) Done() <-chan struct{} { return s.done }

// Err is nil until Done is closed. Then Err returns why the node stopped: an error that matches clusterparts.ErrClosed,
// ErrStorage, ErrVersion or ErrRemoved.
func (s *Store) Err() error {
	select {
	case <-s.done:
		return s.life.stopReason()
	default:
		return nil
	}
}

// Addr returns the address on which the node listens, which may be a wildcard. Tell peers [Store.Advertised].
func (s *Store) Addr() netip.AddrPort { return s.node.rpc.Addr() }

// Advertised returns the address at which peers reach the node, for [Peer.Addr] or an offer in package membership. The
// address is never a wildcard, and never has port 0. If [Config.Advertise] is a host name, the result is the zero
// AddrPort: use [Store.AdvertisedHost].
func (s *Store) Advertised() netip.AddrPort {
	a, _ := netip.ParseAddrPort(s.AdvertisedHost())
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
}

// AdvertisedHost is [Store.Advertised] as host:port, where host may be a name, for [Config.Join] or [Peer.Host].
func (s *Store) AdvertisedHost() string { return s.node.rpc.Advertise() }
