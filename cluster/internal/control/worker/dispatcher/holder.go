package dispatcher

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxHolderWait limits the delay of a worker whose earlier connection has died without a word, as in a power failure.
const maxHolderWait = 3 * time.Second

// checkNoOtherHolder returns trust.ErrCloned if another process holds the worker's lease, and answers. A directory is
// open in one process at a time, so that process has a copy. Silence refuses nobody: the worker may have restarted.
func (d *Dispatcher) checkNoOtherHolder(
	ctx context.Context, worker string, asker workerapi.Process, from netip.Addr,
) error {
	ctx, cancel := context.WithTimeout(ctx, min(d.cfg.Timings.Lease/3, maxHolderWait))
	defer cancel()

	lease, _ := d.cfg.Store.Get(ctx, schema.Leases+worker, raftstore.Local())
	isHeld := len(lease.Value) > 0 // a worker that is Away has given it up
	if !isHeld || lease.Lease == asker.Lease {
		return nil
	}

	holder := d.askHolder(ctx, worker, workerapi.Rival{Process: asker, From: from})
	if !holder.Excludes(asker) || holder.Lease != lease.Lease {
		return nil
	}

	row, _ := d.cfg.Tables.Nodes.Get(ctx, worker, raftstore.Local()) // only for the message
	refusal := fmt.Errorf("%w: %s runs at %v, so the machine at %v is refused",
		trust.ErrCloned, worker, row.Value.Status.Addr.Addr(), from)

	d.cfg.Logger.Warn("a copy of a worker is refused", "error", refusal)
	return refusal
}

// askHolder returns the zero value if no process of the worker answers.
func (d *Dispatcher) askHolder(ctx context.Context, worker string, rival workerapi.Rival) workerapi.Process {
	c, err := d.cfg.Peers.Dial(ctx, worker, netip.AddrPort{}, workerapi.HolderRequest, rival)
	if err != nil {
		return workerapi.Process{}
	}
	defer c.Close()

	var holder workerapi.Process
	if c.ReceiveLine(&holder) != nil {
		return workerapi.Process{}
	}

	return holder
}
