package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore/internal/acl"
	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/fsm"
	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/transport"
)

// raftNode is the local Raft node with its directory, connections and state machine. The other parts of a store build
// on it, and it knows none of them. Except for leadership, its fields are set during Open and never change afterwards.
type raftNode struct {
	cfg             Config
	log             *slog.Logger
	life            *lifecycle
	notices         *watch.Notifier[Notice] // calls Config.Notify
	acl             acl.Rules
	maxEntryVersion uint16 // the highest version of log entries that this node supports

	id        datadir.NodeID
	boot      uint64 // tells this Open from the earlier ones
	openedAt  time.Time
	dir       *datadir.Dir
	rpc       *rpc.Endpoint
	logs      *logstore.Store
	transport *transport.Transport
	fsm       *fsm.FSM
	replica   *replica
	raft      *raft.Raft

	reloadMu      sync.Mutex // held from reading Raft's settings until they are replaced
	succeedsUntil time.Time  // see PrepareSuccession; guarded by reloadMu

	space          *spaceGuard
	skew           *skewMonitor
	denials        denialLog
	peerTable      *autopilot.PeerTable
	leadership     atomic.Pointer[leadership] // cached by Store.watchLeadership
	electedAt      atomic.Value               // a time.Time: when this node last became the leader
	isOpen         atomic.Bool                // Open is about to return the store
	isClusterNew   atomic.Bool                // this node has founded it, and has seen no history limit recorded
	wantsVote      atomic.Bool                // see Store.RequestPromotion
	yieldsVote     atomic.Bool                // see Store.RequestDemotion
	isShuttingDown atomic.Bool                // Shutdown or GracefulStop has begun
	retiring       atomic.Int32               // calls of Store.Retire, during which the node also yields its vote
	hasLeft        atomic.Bool                // the retirement only follows discovery, so the node may return
	asksForRemoval atomic.Bool                // it has left, and released its locks
}

func newRaftNode(cfg Config, life *lifecycle) *raftNode {
	n := &raftNode{
		cfg:             cfg,
		boot:            rand.Uint64() | 1<<63, // never 0, and always of one length
		openedAt:        time.Now(),
		log:             life.log,
		life:            life,
		notices:         watch.NewNotifier(cfg.Notify, 64),
		acl:             cfg.Permissions.compileRules(),
		maxEntryVersion: maxEntryVersionOf(cfg.Name),
		peerTable:       autopilot.NewPeerTable(),
	}

	n.leadership.Store(&leadership{})
	n.space = &spaceGuard{node: n}
	n.skew = newSkewMonitor(n)
	return n
}

func (n *raftNode) openDataDir() (err error) {
	files := &waitingFS{FS: n.cfg.FS, node: n}
	n.dir, err = datadir.Open(files, n.cfg.Dir, n.cfg.Name, n.cfg.Cluster, n.cfg.segmentBytes(), n.log)
	if err != nil {
		return classifyStorageError(err)
	}

	identity := n.dir.Identity.Get()
	if identity.Recovering {
		return ErrRecovering
	}
	if n.dir.HasVerdict(datadir.RolledBack) {
		return rollbackError("a leader found that it lacks entries that it had stored")
	}

	if n.dir.HasVerdict(datadir.NameTaken) {
		n.log.Warn(
			"this node will not vote until its directory is emptied, because it has run beside another with its name",
		)
	}

	n.id = identity.ID
	return nil
}

// listenForPeers binds the node's address. No function is called before rpc.Serve.
func (n *raftNode) listenForPeers(
	handle func(rpc.Request, rpc.ReplyFunc), onRaftConnClosed func(datadir.NodeID), clients *clientServer,
) (err error) {
	n.rpc, err = rpc.Listen(rpc.Config{
		Network:          n.cfg.Network,
		TLS:              n.cfg.TLS,
		Listen:           n.cfg.Listen,
		Advertise:        n.cfg.Advertise,
		Cluster:          n.cfg.Cluster,
		Identity:         n.dir.Identity.Get,
		Addresses:        n.Addresses,
		MayVote:          n.acl.CanWriteAll,
		Handle:           handle,
		OnRaftConnClosed: onRaftConnClosed,
		CheckNode:        n.acl.CheckNode,
		AdmitClient:      clients.admitClient,
		ServeClient:      clients.serveCall,
		IsRaftStuck:      func() bool { return n.logs.CurrentWriteDuration(time.Now()) > 15*n.rpcTimeout() },
		Timeout:          n.rpcTimeout(),
		RedialDelay:      n.cfg.HeartbeatTimeout / 5,
		Logger:           n.log,
	})
	if platform.IsAddrInUse(err) {
		err = wrapErrors(ErrAddrInUse, err)
	}

	if err != nil {
		return wrapErrors(ErrListen, err)
	}

	// A custom Network may bind another address than it was asked for.
	return n.cfg.checkExposure(n.rpc.Addr().String())
}

func (n *raftNode) rpcTimeout() time.Duration {
	return max(2*n.cfg.HeartbeatTimeout, 200*time.Millisecond)
}

// IsDiskHanging reports whether a write to the log has taken longer than peers wait for it.
func (n *raftNode) IsDiskHanging() bool {
	return n.logs.CurrentWriteDuration(time.Now()) > n.rpcTimeout()
}

// maxAppendEntries is how many entries Raft writes or sends at once. Each has up to 256 KiB, or one operation; the
// transport adds more if they are small.
const maxAppendEntries = 32

func (n *raftNode) raftConfig() *raft.Config {
	t := n.cfg.HeartbeatTimeout
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(n.id)

	// Nothing relies on the leader's lease, so on a slow machine the leader may be as patient as its followers.
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = t, t, t
	// The fallback if a commit push fails; the transport skips needless repeats.
	cfg.CommitTimeout = min(250*time.Millisecond, t/4)
	cfg.MaxAppendEntries = maxAppendEntries
	cfg.BatchApplyCh = true
	cfg.ShutdownOnRemove = false
	cfg.SnapshotInterval, cfg.SnapshotThreshold = 24*time.Hour, 1<<60 // snapshotter triggers them, by bytes
	cfg.TrailingLogs = 1024
	cfg.NoLegacyTelemetry = true
	cfg.Logger = newRaftLogger(n.log)
	return cfg
}

// startRaft loads the newest snapshot into machine and starts Raft.
func (n *raftNode) startRaft(machine *fsm.FSM) error {
	cfg := n.raftConfig()
	n.fsm = machine
	replica, err := newReplica(n)
	if err != nil {
		return classifyStorageError(err)
	}

	n.replica = replica
	n.logs = logstore.New(n.dir.Log, n.FailStorage)
	n.transport = transport.New(transport.Config{
		Self:             n.id,
		Node:             n,
		RPC:              n.rpc,
		Log:              n.logs,
		FSM:              n.fsm,
		Logger:           cfg.Logger,
		HeartbeatTimeout: n.cfg.HeartbeatTimeout,
		Cadence:          n.life.cadence,
		RPCTimeout:       n.rpcTimeout(),
		Go:               n.life.goUnlessStopping,
		Stop:             n.life.stopping,
	})
	if i := n.dir.Identity.Get(); i.Proposal != nil && !i.Cluster.IsZero() {
		if err := n.dir.BootstrapLog(cfg, n.logs, n.transport, i.Proposal.Configuration()); err != nil {
			return classifyStorageError(err)
		}
	}

	err = fmt.Errorf("%w: Raft did not start", ErrStorage)
	started := make(chan struct{})
	go func() { // Raft may panic, or exit its goroutine, on what it finds in its stores
		defer close(started)
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("%w: Raft did not start: %v", ErrStorage, p)
			}
		}()
		n.logs.SkipCommands(true)
		n.raft, err = raft.NewRaft(cfg, n.replica, spaceGuardedLog{n.logs, n.space}, n.logs, n.dir.Snapshots,
			scanEndingTransport{n.transport, n.logs})
	}()

	<-started
	if err != nil {
		// Raft does not report why it could not read a snapshot.
		return classifyStorageError(errors.Join(err, n.dir.Snapshots.Err(), n.fsm.RestoreErr()))
	}

	n.transport.Attach(n.raft)
	n.logs.Attach(n.raft)
	n.fsm.RaftStarted(n.replica.commitIndex)
	n.replica.hasRaftStarted.Store(true)
	n.space.armed.Store(true)
	if n.cfg.Learner && slices.Contains(n.Voters(), n.id) {
		return argumentError("Config", "Learner",
			"is set, but this node is already a voter; to be a learner it has to leave, and join without its data")
	}

	return nil
}

// scanEndingTransport ends SkipCommands. SetHeartbeatHandler is the only call that Raft's constructor makes between its
// scan of the log and starting its goroutines, which need whole entries.
type scanEndingTransport struct {
	*transport.Transport
	logs *logstore.Store
}

func (t scanEndingTransport) SetHeartbeatHandler(f func(raft.RPC)) {
	t.logs.SkipCommands(false)
	t.Transport.SetHeartbeatHandler(f)
}

// BootstrapRaft starts the log of a newly formed cluster.
func (n *raftNode) BootstrapRaft(p *datadir.Proposal) {
	n.isClusterNew.Store(true)
	_ = n.raft.BootstrapCluster(p.Configuration()) // fails only if the log has already started
}

// FailStorage stops the node after a storage fault, and disconnects it before it returns.
func (n *raftNode) FailStorage(err error) { n.life.stopOnFault(classifyStorageError(err)) }

// shutdownRaft stops Raft and its transport, if Open got as far as starting them.
func (n *raftNode) shutdownRaft() {
	if n.transport != nil {
		_ = n.transport.Close()
		n.transport.CloseStreams()
	}
	if n.raft != nil {
		_ = n.raft.Shutdown().Error()
	}
}

// closeConnectionsAndFiles releases what Open has acquired. Raft and the store's goroutines must have ended.
func (n *raftNode) closeConnectionsAndFiles() error {
	if n.logs != nil {
		n.logs.Wait()
	}
	if n.rpc != nil {
		n.rpc.Close()
	}
	if n.dir == nil {
		return nil
	}

	n.recordRemoval()

	var err error
	if n.replica != nil && n.replica.isSynced() {
		err = n.replica.recorder.recordStandstill()
	}

	return classifyStorageError(errors.Join(err, n.dir.Close()))
}
