package dispatcher

import (
	"context"
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxPingedNodes is the size of the largest cluster whose workers ping between their renewals. That triples what an
// idle worker costs, and finds a silent machine 2.5 s sooner.
const maxPingedNodes = 250

// SetSuspects tells all workers, also those that connect later, which nodes to avoid.
func (d *Dispatcher) SetSuspects(suspects []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.suspects = suspects
	d.notifyWorkers()
}

// SetNodeCount adapts the workers' pings and retries to the size of the cluster.
func (d *Dispatcher) SetNodeCount(nodes int) {
	pingsOften, slack := nodes <= maxPingedNodes, int64(d.cfg.Timings.Slack(nodes))
	hadPingsOften, oldSlack := d.pingsOften.Swap(pingsOften), d.slack.Swap(slack)
	if hadPingsOften == pingsOften && oldSlack == slack {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.notifyWorkers()
}

// notifyWorkers needs mu.
func (d *Dispatcher) notifyWorkers() {
	notice := d.encodeNotice()
	for _, s := range d.sessions {
		s.link.Notify(notice)
	}
}

// encodeNotice needs mu.
func (d *Dispatcher) encodeNotice() []byte {
	data, _ := json.Marshal(workerapi.Notice{ // plain fields
		Suspects:  d.suspects,
		PingOften: d.pingsOften.Load(),
		Slack:     time.Duration(d.slack.Load()),
	})
	return data
}

func (s *session) newPings() *link.Pings {
	t := s.row.Timings
	return &link.Pings{
		// Later than the worker's own ping, which serves both ends.
		After: func() time.Duration {
			return t.PingAfter(s.pingsOften.Load()) + time.Duration(s.slack.Load()) + t.Probe/2
		},
		Timeout: t.Probe,
		Silent:  func() { s.cfg.CheckWorker(s.worker) },
	}
}

// Doubt reports whether a worker's connection to this server is silent or has ended, unless the worker has moved to
// another server.
func (d *Dispatcher) Doubt(worker string) suspicion.Doubt {
	d.mu.Lock()
	s := d.sessions[worker]
	wasConnected := d.accounts[worker] != nil
	d.mu.Unlock()

	if !wasConnected || s != nil && !s.link.IsSilent() {
		return suspicion.NoDoubt
	}

	lease, _ := d.cfg.Store.Get(context.Background(), schema.Leases+worker, raftstore.Local())
	switch {
	case len(lease.Value) > 0 && string(lease.Value) != d.cfg.Server:
		return suspicion.NoDoubt
	case s != nil:
		return suspicion.MayBeSlow
	}
	return suspicion.MayBeGone
}
