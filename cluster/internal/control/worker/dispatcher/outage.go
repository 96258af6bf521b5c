package dispatcher

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// These bound for how many Failovers arrivals prolong an outage, since they also hide the death of a worker.
	workersPerFailover = 10
	maxOutageFailovers = 10

	maxRenewalsInFlight = 4096 // they share the store's rounds
)

// BridgeOutages renews the leases of all workers while no server takes them, and then while they keep arriving.
// Otherwise each worker would add a registration to the load of servers that have just started. A longer lease only
// makes the cluster wait longer for a node, so it is safe: the worker counts only its own renewals.
func (d *Dispatcher) BridgeOutages(ctx context.Context) error {
	if err := d.awaitFirstWorker(ctx); err != nil {
		return err
	}

	t := d.cfg.Timings
	var shutAt time.Time // when no server was last found to take workers
	workers := 0
	for {
		isShut, err := d.isClusterShut(ctx)
		if err != nil {
			return fmt.Errorf("looking for a server that is Up: %w", err)
		}
		if isShut {
			shutAt = time.Now()
		}

		// With the lease that follows, a worker has a Failover after the last arrival, as in the leader's recovery.
		isQuiet := min(time.Since(shutAt), time.Since(*d.lastArrival.Load())) > t.Failover-t.WorkerLease()
		limit := t.Failover * time.Duration(min(1+workers/workersPerFailover, maxOutageFailovers))
		if !isQuiet && time.Since(shutAt) < limit {
			workers, err = d.renewAllLeases(ctx)
			if err != nil {
				return fmt.Errorf("renewing the workers' leases: %w", err)
			}
		} else if isQuiet {
			shutAt = time.Time{} // so that a later arrival does not take the outage up again
		}

		if !retry.Sleep(ctx, t.WorkerLease()/5) {
			return nil
		}
	}
}

// isClusterShut reports whether no server takes workers.
func (d *Dispatcher) isClusterShut(ctx context.Context) (bool, error) {
	if d.cfg.IsUp() {
		return false, nil
	}

	for kv, err := range d.cfg.Store.Range(ctx, raftstore.Range{Prefix: schema.Servers, KeysOnly: true}) {
		if err != nil {
			return false, err
		}

		isUp, err := d.isServerUp(ctx, strings.TrimPrefix(kv.Key, schema.Servers))
		if isUp || err != nil && !errors.Is(err, raftstore.ErrNotFound) && !errors.Is(err, raftstore.ErrNoLease) {
			return false, err
		}
	}

	return true, nil
}

// isServerUp does not go by the row alone: after a restart of all servers, rows and leases are those of processes that
// have gone.
func (d *Dispatcher) isServerUp(ctx context.Context, name string) (bool, error) {
	row, err := d.cfg.Tables.Nodes.Get(ctx, name, raftstore.Local())
	if err != nil || row.Value.Status.State != state.Up {
		return false, err
	}

	kv, err := d.cfg.Store.Get(ctx, schema.Leases+name, raftstore.Local())
	if err != nil {
		return false, err
	}

	lease, err := d.cfg.Store.TimeToLive(ctx, kv.Lease)
	return lease.Left > lease.TTL/2, err
}

// renewAllLeases returns how many workers have a lease.
func (d *Dispatcher) renewAllLeases(ctx context.Context) (workers int, _ error) {
	var renewals errgroup.Group
	renewals.SetLimit(maxRenewalsInFlight)

	for kv, err := range d.cfg.Store.Range(ctx, raftstore.Range{Prefix: schema.Leases}, raftstore.Local()) {
		if err != nil {
			return workers, errors.Join(err, renewals.Wait())
		}
		if len(kv.Value) == 0 { // it is a server's, or that of a worker that is Away
			continue
		}

		workers++
		renewals.Go(func() error {
			if _, err := d.cfg.Store.KeepAlive(ctx, kv.Lease); !errors.Is(err, raftstore.ErrNoLease) {
				return err
			}
			return nil
		})
	}

	return workers, renewals.Wait()
}
