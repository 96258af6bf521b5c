package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (w *worker) start() {
	w.requests = w.nodeRequests()
	w.requests[workerapi.HolderRequest] = w.answerRival

	w.loops.Go(w.runUplink)
	w.loops.Go(func() { w.uplink.WatchTwin(w.ctx) })
	w.loops.Go(func() { w.uplink.WatchSuspects(w.ctx) })
	w.loops.Go(w.tend)
	w.loops.Go(w.watchAddr)
	w.loops.Go(w.watchClock)
	w.loops.Go(w.checkServers)

	// A share out of a backup, which the worker has yet to correct, may ask to delete data.
	saved := w.savedRow().Status
	if saved.State != "" && saved.Cluster == w.uplink.Cluster() && w.agent != nil {
		w.loops.Go(func() { w.startWithoutServers(&saved) })
	}
}

// A worker has no loops of its own that follow the caches.
func (*worker) follow(*view.View)                     {}
func (*worker) catchUp(context.Context, uint64) error { return nil }

func (w *worker) runUplink() {
	err := w.uplink.Run(w.ctx)
	isCloned := errors.Is(err, ErrCloned)
	if isCloned {
		err = w.key.MarkCloned(err)
	}

	mayComeBack := isCloned || errors.Is(err, uplink.ErrRestored)
	if mayComeBack {
		err = errors.Join(err, w.saveFormerServers())
	}

	if mayComeBack || errors.Is(err, trust.ErrRevoked) {
		// Otherwise the next Open would start pods that are not its own.
		err = errors.Join(err, platform.RemoveAll(w.journalPath()))
	}

	if err != nil {
		w.stopForFault(err)
	}
}

// tend serves the requests that the worker makes to itself, and does its periodic work.
func (w *worker) tend() {
	tick := time.Tick(w.timings.Lease)
	for {
		select {
		case c := <-w.ownRequests:
			w.loops.Go(func() { w.serveRequest(w.ctx, c) })
		case <-tick:
			w.repairJournal()
			w.expireCloneWarning()
		case <-w.ctx.Done():
			return
		}
	}
}

func (w *worker) repairJournal() {
	reason := ""
	if err := w.journal.Repair(); err != nil {
		reason = "after a restart without a server it would go by an earlier state: " + err.Error()
	}
	w.conditions.Report(conditions.ShareUnsaved, reason)
}

func (w *worker) serveRequest(ctx context.Context, c net.Conn) {
	w.peers.ServeConnection(ctx, c, w.requests)
}

// dialOwnRequests connects to the only node that a worker may reach: itself.
func (w *worker) dialOwnRequests(ctx context.Context, node string) (net.Conn, error) {
	if node != w.name {
		return nil, fmt.Errorf("%w: a worker reaches no other node", raftstore.ErrDenied)
	}

	near, far := net.Pipe()
	select {
	case w.ownRequests <- far:
		return near, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// startWithoutServers runs the pods of the saved share, unless a server answers in time: most of them may have moved.
func (w *worker) startWithoutServers(saved *NodeStatus) {
	for retry.Sleep(w.ctx, min(w.timings.Lease, 10*time.Second)) && !chans.IsClosed(w.ready) {
		if w.uplink.DescribeWait() != "" && w.waitLocally(w.ctx, w.share.Revision()) == nil {
			w.log.Warn("the worker runs its pods as it last knew them, since no server answers")
			w.startSavedPods(saved)
			return
		}
	}
}

// startSavedPods holds the pods of StatefulSets back on a machine with a new address, since a clone has one too.
func (w *worker) startSavedPods(saved *NodeStatus) {
	w.volumes.Start(w.uplink.Cluster())
	w.notePrefixes(saved.Prefixes)
	w.agent.SetCluster(w.uplink.Cluster())

	if saved.Addr.Addr() == w.addr.Addr() {
		w.agent.Start(saved.Prefixes)
	} else {
		w.agent.StartAsPossibleCopy(saved.Prefixes)
	}
}

// correctReadiness lets the worker's own services follow the probes of its pods, while no server is there to hear of
// those probes.
func (w *worker) correctReadiness() {
	u := feed.Update{Revision: w.share.Revision()}
	if w.agent == nil || u.Revision == 0 {
		return
	}
	if err := w.agent.WaitRevision(w.ctx, u.Revision); err != nil {
		return
	}

	for _, row := range w.agent.ListMisjudged() {
		data, _ := json.Marshal(row.Value) // it was decoded
		u.Rows = append(u.Rows, feed.Row{Key: schema.Pods + row.Value.Key(), Value: data, Mod: row.Revision})
	}

	if len(u.Rows) > 0 {
		w.journal.Apply(u)
	}
}

// explainWait has nothing to say while the lease lives, even if the worker is between two servers.
func (w *worker) explainWait() string {
	if !w.heartbeat.LeaseEnd().IsZero() {
		return ""
	}
	return w.uplink.DescribeWait()
}

func (w *worker) addStats(stats *Stats) { stats.Worker = new(WorkerStats(w.uplink.Stats())) }

func (w *worker) reachAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	if node == "" {
		return w.uplink.DialAddon(ctx, addon)
	}
	return w.dialAddonOnNode(ctx, node, addon)
}

func (w *worker) stopInOrder(ctx context.Context, _ stopIntent) error {
	errs, err := w.stepAside(ctx, ctx, w.uplink.WaitServer)
	return errors.Join(append(errs, err)...)
}
