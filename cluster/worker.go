package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/workerapi"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// workerParts are what a worker has in the place of a port, a store and gossip.
type workerParts struct {
	uplink      *uplink.Uplink
	store       *uplink.Store
	share       *feed.Share
	journal     *feed.Journal
	ownRequests chan net.Conn
}

var shareUnsaved = trouble{name: state.ShareUnsaved}

func (w *wiring) journalPath() string { return filepath.Join(workerDir(w.cfg.Dir), "share") }

func (w *wiring) openWorker() error {
	return runSteps(
		w.tuneParts, w.lockWorkerDir, w.wirePressure, w.openUplink, w.findWorkerAddr,
		w.openPodNetwork, w.openPolicy, w.openServices, w.openDNS, w.wireTables, w.wirePods, w.openAddons)
}

// lockWorkerDir is also for a server that is being promoted, whose pods no worker may still look after.
func (w *wiring) lockWorkerDir() error {
	dir := workerDir(w.cfg.Dir)
	if err := cmp.Or(os.MkdirAll(w.cfg.Dir, 0o755), os.MkdirAll(dir, 0o700)); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}

	lock, err := wal.OS().Lock(filepath.Join(dir, "lock"))
	if err != nil {
		return fmt.Errorf("cluster: locking %s: %w", dir, err)
	}

	w.unlockDir = lock.Close
	return nil
}

func (w *wiring) openWorkerKey() (*credentials.Worker, error) {
	cfg := credentials.Config{
		Dir:      workerDir(w.cfg.Dir),
		Cluster:  w.cfg.Cluster,
		Node:     w.name,
		Patience: w.credentialsPatience(),
		Logger:   w.log,
	}
	if token, err := trust.ParseToken(w.cfg.Token); err == nil {
		cfg.Token = &token
	}

	return credentials.OpenWorker(cfg)
}

func (w *wiring) openUplink() error {
	c, p, own := &w.cfg, &w.parts, w.worker
	key, err := w.openWorkerKey()

	own.share = new(feed.Share)
	if err == nil {
		own.journal, err = feed.OpenJournal(w.journalPath(), own.share, p.Worker.KeepSecrets)
	}

	if err != nil {
		return err
	} else if own.journal.WasCutShort {
		w.log.Warn("the worker's share is damaged; until it has a server it goes by the part before that",
			"file", w.journalPath(), "rows", own.share.Len())
	}

	own.uplink = uplink.New(uplink.Config{
		Hello: workerapi.Hello{
			Name:     w.name,
			Failover: c.Failover,
			Settings: c.agreedSettings(),
			Pods:     c.PodNetwork.Pods,
		},
		Join:        c.Join,
		Network:     c.Network,
		Credentials: key,
		Share:       own.share,
		Journal:     own.journal,
		WaitLocally: w.waitLocally,
		Logger:      w.log,
		Interest: feed.Interest{
			Services:   p.Endpoints != nil,
			Policies:   p.Policy != nil,
			Namespaces: slices.Clone(p.Worker.Namespaces),
		},
		ServeRequest: w.serveRelayed,
		CutOff:       w.correctReadiness,
	})

	own.store = uplink.NewStore(own.uplink)
	w.KV, w.Share.KV, w.replica = own.store, own.store.ReadingShare(), own.uplink
	w.peers = &peer.Endpoint{Cluster: c.Cluster, Node: w.name, Relay: w.dialOwnRequests}
	w.closers = append(w.closers, func() error { own.share.Close(w.cause()); return own.store.Close() })
	return nil
}

func (w *wiring) serveRelayed(ctx context.Context, c net.Conn) {
	w.peers.ServeConnection(ctx, c, w.podRequests())
}

// dialOwnRequests is a worker's only way to a node: itself.
func (w *wiring) dialOwnRequests(ctx context.Context, node string) (net.Conn, error) {
	if node != w.name {
		return nil, fmt.Errorf("%w: a worker reaches no other node", raftstore.ErrDenied)
	}

	client, server := net.Pipe()
	select {
	case w.worker.ownRequests <- server:
		return client, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// findWorkerAddr takes the address that leads to the servers. After a reboot without a network it takes the last one.
func (w *wiring) findWorkerAddr() error {
	ctx, cancel := context.WithTimeout(w.ctx, 2*time.Second)
	defer cancel()

	listen, _ := netip.ParseAddrPort(w.cfg.Listen)
	addr := cmp.Or(w.cfg.Advertise.Addr(), listen.Addr(), netip.IPv4Unspecified())
	if addr.IsUnspecified() {
		addr = w.savedRow().Status.Addr.Addr()
		for _, server := range uplink.ListServers(ctx, w.cfg.Network, w.cfg.Join, w.worker.share) {
			if c, err := w.cfg.Network.DialContext(ctx, "udp", server); err == nil { // it sends nothing
				local, _ := netip.ParseAddrPort(c.LocalAddr().String())
				addr, _ = local.Addr(), c.Close()
				break
			}
		}
	}

	if !addr.IsValid() {
		return configFault("Advertise", "is required, since the machine has no route to any address in Join")
	}

	w.addr = netip.AddrPortFrom(addr.Unmap(), 0)
	return nil
}

func (w *wiring) savedRow() (row NodeInfo) {
	w.worker.share.Decode(schema.Nodes+w.name, &row)
	return row
}

func (w *wiring) startWorker() {
	w.loops.Go(func() {
		err := w.worker.uplink.Run(w.ctx)
		if errors.Is(err, uplink.ErrRestored) || errors.Is(err, trust.ErrRevoked) {
			// Or the next Open would start pods that are not its own.
			err = errors.Join(err, os.RemoveAll(w.journalPath()))
		}
		if err != nil {
			w.stopForFault(err)
		}
	})

	w.loops.Go(w.tendWorker)
	// A share out of a backup, which the worker has yet to correct, may ask to delete data.
	if saved := w.savedRow().Status; saved.State != "" && saved.Cluster == w.worker.uplink.Cluster() && w.agent != nil {
		w.loops.Go(func() { w.startWithoutServers(saved.Prefixes) })
	}
}

// tendWorker serves the worker's requests of itself, and sees to its journal.
func (w *wiring) tendWorker() {
	for tick := time.Tick(w.timings.Lease); ; {
		select {
		case c := <-w.worker.ownRequests:
			w.loops.Go(func() { w.serveRelayed(w.ctx, c) })
		case <-tick:
			reason := ""
			if err := w.worker.journal.Repair(); err != nil {
				reason = "after a restart without a server it would go by an earlier state: " + err.Error()
			}
			w.reportTrouble(shareUnsaved, reason)
		case <-w.ctx.Done():
			return
		}
	}
}

// startWithoutServers runs the pods of the saved share, unless a server answers in time: most of them may have moved.
func (w *wiring) startWithoutServers(prefixes []netip.Prefix) {
	for retry.Sleep(w.ctx, min(w.timings.Lease, 10*time.Second)) && !chans.IsClosed(w.ready) {
		if w.worker.uplink.DescribeWait() != "" && w.waitLocally(w.ctx, w.worker.share.Revision()) == nil {
			w.log.Warn("the worker runs its pods as it last knew them, since no server answers")
			w.startAgent(prefixes)
			return
		}
	}
}

// correctReadiness lets the worker's own services follow the probes of its pods, which no server is there to hear of.
func (w *wiring) correctReadiness() {
	u := feed.Update{Revision: w.worker.share.Revision()}
	if w.agent == nil || u.Revision == 0 || w.agent.WaitRevision(w.ctx, u.Revision) != nil {
		return
	}

	for _, row := range w.agent.ListMisjudged() {
		data, _ := json.Marshal(row.Value) // it was decoded
		u.Rows = append(u.Rows, feed.Row{Key: schema.Pods + row.Value.Key(), Value: data, Mod: row.Revision})
	}

	if len(u.Rows) > 0 {
		w.worker.journal.Apply(u)
	}
}
