package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// worker is the role of a node that has one connection to a server, in the place of a port, a store and gossip.
type worker struct {
	*wiring
	key     *credentials.Worker
	uplink  *uplink.Uplink
	store   *uplink.Store
	share   *feed.Share
	journal *feed.Journal
	seeds   []string // see loadSeeds

	own        ownSettings
	openedWith workerapi.Settings
	saved      *savedSettings // nil if there are none; after Open only the uplink uses it

	requests    map[string]peer.Handler
	ownRequests chan net.Conn // the connections that the worker makes to itself

	cloneSeenAt atomic.Pointer[time.Time] // see answerRival
}

func newWorker(w *wiring, own ownSettings) *worker {
	return &worker{wiring: w, own: own, ownRequests: make(chan net.Conn)}
}

func (w *worker) journalPath() string { return filepath.Join(workerDir(w.cfg.Dir), "share") }

func (w *worker) open() error {
	if err := runSteps(w.lockWorkerDir, w.openKey, w.adoptSettings, w.tuneParts); err != nil {
		return err
	}

	w.adoptTunnel()
	w.adoptInherited()
	if err := runSteps(w.wirePressure, w.openUplink, w.findAddr, w.limitMTU, w.checkNetwork); err != nil {
		return err
	}

	w.barrier = w.newBarrier(barrierPath{
		servers:     localBarrier(w.waitLocally),
		hasWorkers:  func() bool { return true },
		waitForRest: w.uplink.Settle,
	})

	w.fetch = w.uplink.Keep
	if err := w.openDataPlanes(0, w.uplink.Fetch); err != nil {
		return err
	}

	w.wireTables()
	w.wireHeartbeat()
	w.wirePodEvents(w.uplink.Tell)

	err := w.wirePods(podAccess{
		reports:       w.uplink,
		knownRevision: func() raftstore.Revision { return max(w.uplink.Revision(), w.store.Revision()) },
		// A worker can only guess. A pod that has nowhere else to go comes back, and then stays longer.
		othersRunPods: func() bool { return true },
	})
	if err != nil {
		return err
	}

	w.wireStreams()
	if err := w.openAddons(); err != nil {
		return err
	}

	w.closers = append(w.closers, w.clearPodsIfRemoved) // last, so that it runs while the parts are open
	return nil
}

func (w *worker) tuneParts() error {
	w.parts = w.deriveParts(nil)
	if err := w.parts.tune(&w.cfg); err != nil {
		return err
	}
	return w.parts.settleForWorker()
}

// lockWorkerDir is also for a server that is being promoted, whose pods no worker may still look after.
func (w *wiring) lockWorkerDir() error {
	if err := os.MkdirAll(w.cfg.Dir, 0o755); err != nil {
		return fmt.Errorf("cluster: creating Config.Dir: %w", err)
	}

	dir := workerDir(w.cfg.Dir)
	if err := platform.MkdirAllPrivate(dir); err != nil {
		return fmt.Errorf("cluster: creating the worker's directory: %w", err)
	}

	lock, err := wal.OS().Lock(filepath.Join(dir, "lock"))
	if err != nil {
		return fmt.Errorf("cluster: locking %s: %w", dir, err)
	}

	w.unlockDir = lock.Close
	return nil
}

// openWorkerKey is also for a server that is being promoted.
func (w *wiring) openWorkerKey() (*credentials.Worker, error) {
	cfg := credentials.Config{
		Dir:      workerDir(w.cfg.Dir),
		Cluster:  w.cfg.Cluster,
		Node:     w.name,
		Patience: credentialsPatience(w.timings),
		Logger:   w.log,
	}
	if token, err := trust.ParseToken(w.cfg.Token); err == nil {
		cfg.Token = &token
	}

	return credentials.OpenWorker(cfg)
}

func (w *worker) openKey() (err error) {
	w.key, err = w.openWorkerKey()
	return err
}

func (w *worker) openUplink() (err error) {
	w.share = new(feed.Share)
	w.journal, err = feed.OpenJournal(w.journalPath(), w.share, w.parts.Worker.KeepSecrets)
	if err != nil {
		return err
	}

	if w.journal.WasCutShort {
		w.log.Warn("the worker's share is damaged; until it has a server it goes by the part before that",
			"file", w.journalPath(), "rows", w.share.Len())
	}

	w.seeds, err = w.loadSeeds()
	if err != nil {
		return err
	}

	w.uplink = uplink.New(w.uplinkConfig())
	w.store = uplink.NewStore(w.uplink)
	w.closers = append(w.closers, w.closeShare)

	w.KV = w.store
	w.Share.KV = w.store.ReadingShare()
	w.replica = w.uplink
	w.peers = &peer.Endpoint{Cluster: w.cfg.Cluster, Node: w.name, Relay: w.dialOwnRequests}
	return nil
}

func (w *worker) makeHello() workerapi.Hello {
	return workerapi.Hello{
		Name:     w.name,
		Failover: w.cfg.Failover,
		Settings: w.cfg.agreedSettings(),
		Pods:     w.cfg.PodNetwork.Pods,
	}
}

func (w *worker) uplinkConfig() uplink.Config {
	return uplink.Config{
		Hello: w.makeHello(),
		Interest: feed.Interest{
			Services:   w.parts.Endpoints != nil,
			Policies:   w.parts.Policy != nil,
			Namespaces: slices.Clone(w.parts.Worker.Namespaces),
		},
		Join:         w.seeds,
		Network:      w.cfg.Network,
		Credentials:  w.key,
		Share:        w.share,
		Journal:      w.journal,
		WaitLocally:  w.waitLocally,
		ServeRequest: w.serveRequest,
		Welcomed:     w.followSettings,
		CutOff:       w.correctReadiness,
		FoundTwin:    func(reason string) { w.conditions.Report(conditions.TwinCluster, reason) },
		SetSuspects:  w.avoidSuspects,
		Logger:       w.log,
	}
}

func (w *worker) closeShare() error {
	w.share.Close(w.cause())
	return w.store.Close()
}

// givenAddr returns the zero address if the worker is to choose one.
func (w *worker) givenAddr() netip.Addr {
	listen, _ := netip.ParseAddrPort(w.cfg.Listen)
	if addr := cmp.Or(w.cfg.Advertise.Addr(), listen.Addr()); !addr.IsUnspecified() {
		return addr
	}
	return netip.Addr{}
}

// findAddr takes the address that leads to the servers. After a reboot without a network it takes the last address.
func (w *worker) findAddr() error {
	addr := w.givenAddr()
	if !addr.IsValid() {
		addr = cmp.Or(w.findAddrTowardsServers(), w.savedRow().Status.Addr.Addr())
	}

	if !addr.IsValid() {
		return configFault("Advertise", "is required, since the machine has no route to any of the servers")
	}

	w.addr = netip.AddrPortFrom(addr.Unmap(), 0)
	return nil
}

// findAddrTowardsServers returns the zero address if the machine has no route to any server. A resolver that does not
// answer must leave time for the addresses that need none.
func (w *worker) findAddrTowardsServers() netip.Addr {
	ctx, cancel := context.WithTimeout(w.ctx, 2*time.Second)
	defer cancel()

	servers := slices.DeleteFunc(uplink.ListServers(ctx, w.cfg.Network, w.seeds, w.share), isName)
	sources := w.listSources(w.ctx, servers)
	if len(sources) == 0 { // a Network may resolve names only when it dials
		sources = w.listSources(ctx, w.seeds)
	}

	return w.preferOwn(sources)
}

func isName(hostPort string) bool {
	_, err := netip.ParseAddrPort(hostPort)
	return err != nil
}

func (w *worker) checkNetwork() error { return w.checkNetworkIfNew(w.cfg.PodNetwork) }

// checkNetworkIfNew calls WorkerConfig.CheckNetwork, unless the worker has had its share.
func (w *worker) checkNetworkIfNew(network PodNetwork) error {
	check := w.parts.Worker.CheckNetwork
	if check == nil || w.share.Revision() > 0 {
		return nil
	}
	return retry.CatchPanic(func() error { return check(network) })
}

func (w *worker) savedRow() (row NodeInfo) {
	w.share.Decode(schema.Nodes+w.name, &row)
	return row
}

// wireTables connects the tables and what follows them.
func (w *worker) wireTables() {
	w.Tables = w.newTables(w.KV)
	w.Share.Tables = w.newTables(w.Share.KV)
	w.drainer = w.newDrainer()

	w.planes = w.newPlanes()
	w.planes.IsWorker = true
}

func (w *worker) wireHeartbeat() {
	cfg := w.heartbeatConfig()
	cfg.Registry = w.uplink
	cfg.Renewals = timing.WorkerRenewals // in a large cluster they are all that an idle worker costs its server
	cfg.BeforeJoin = func(ctx context.Context) error {
		if err := w.checkRelease(ctx); err != nil {
			return err
		}
		return w.reconcileClaims(ctx, uplink.Ledger{Uplink: w.uplink})
	}
	cfg.CaughtUp = func(session heartbeat.Session) { w.beginSession(w.uplink.Cluster(), session) }

	w.heartbeat = heartbeat.New(cfg)
}
