package ingress

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// workerOffers writes the offers of a server's subscribers, since a worker may not write them itself. An offer stays
// for a lease after its stream has ended, so that a worker can move to another server without a gap.
type workerOffers struct {
	*addon
	lease   *raftstore.Lease
	written map[string]*writtenOffer // by worker
}

type writtenOffer struct {
	offer
	subscriber *subscriber // nil until the write has succeeded
	seenAt     time.Time
}

// offerWorkers runs until the node closes. It never revokes its lease, since neither a shutdown nor a failed write may
// take the offers away.
func (a *addon) offerWorkers(ctx context.Context) {
	var offers *workerOffers
	loop := func(ctx context.Context) error {
		if offers == nil || chans.IsClosed(offers.lease.Done()) {
			lease, err := a.node.Store.Grant(ctx, a.ttl)
			if err != nil {
				return err
			}
			offers = &workerOffers{addon: a, lease: lease, written: map[string]*writtenOffer{}}
		}

		return offers.run(ctx)
	}

	retry.Forever(ctx, a.ttl, loop, func(err error) {
		if !duty.IsNodeStopping(err) {
			a.log.Warn("loop failed and is started again", "loop", "offering the gateways of workers", "error", err)
		}
	})
}

func (o *workerOffers) run(ctx context.Context) error {
	tick := time.NewTicker(o.ttl / 3)
	defer tick.Stop()

	for {
		for _, s := range o.subscribers.list() {
			if err := o.update(ctx, s); err != nil {
				return err
			}
		}

		if err := o.deleteExpired(ctx); err != nil {
			return err
		}

		select {
		case <-o.subscribers.changed:
		case <-tick.C:
		case <-o.lease.Done():
			return o.lease.Err()
		case <-ctx.Done():
			return nil
		}

		retry.Sleep(ctx, o.ttl/100) // a worker must not keep the store busy
	}
}

func (o *workerOffers) update(ctx context.Context, s *subscriber) error {
	state := s.state.Load()
	_, isAbsent := s.absentAt.Get()

	switch {
	case isAbsent:
		return nil
	case s.isGoing.Load():
		rev, err := o.delete(ctx, s.worker)
		if err == nil {
			s.absentAt.Set(rev)
		}
		return err
	case state == nil:
		return nil
	}

	row, err := o.node.Nodes.Get(ctx, s.worker, raftstore.Local())
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	// The stream checks the selection too, but a worker can block its stream by not reading.
	if err == nil && state.IsServing && o.selectsNode(row.Value) {
		return o.put(ctx, s, row.Value, state.Addr)
	}

	if o.written[s.worker] == nil {
		return nil
	}

	_, err = o.delete(ctx, s.worker)
	return err
}

// put writes an offer that is new, has changed, or was deleted by the worker's previous server.
func (o *workerOffers) put(ctx context.Context, s *subscriber, worker cluster.NodeInfo, bound netip.Addr) error {
	wanted := offer{
		node:     s.worker,
		zone:     worker.AllLabels()[clusterparts.LabelZone],
		presence: presence{Addrs: chooseWorkerAddrs(worker.Status, bound), Server: o.node.Name()},
		service:  o.feeder.Load().gatewayService(),
	}

	before := o.written[s.worker]
	_, missing := o.presences().Get(ctx, s.worker, raftstore.Local())
	if missing == nil && before != nil && before.subscriber == s && reflect.DeepEqual(before.offer, wanted) {
		before.seenAt = time.Now()
		return nil
	}

	// A write that fails may still have happened, and must then expire like the others.
	written := &writtenOffer{offer: wanted, seenAt: time.Now()}
	o.written[s.worker] = written

	_, err := o.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return o.putOffer(tx, o.lease.ID(), wanted) })
	if err == nil {
		written.subscriber = s
	}

	return err
}

// chooseWorkerAddrs does not let a worker lead other nodes to their own loopback or link-local addresses.
func chooseWorkerAddrs(status cluster.NodeStatus, bound netip.Addr) []netip.Addr {
	addrs := status.Addrs
	if len(addrs) == 0 {
		addrs = []netip.Addr{status.Addr.Addr()}
	}

	if bound.IsGlobalUnicast() || slices.Contains(addrs, bound) {
		return []netip.Addr{bound.WithZone("")}
	}

	return addrs
}

func (o *workerOffers) delete(ctx context.Context, worker string) (raftstore.Revision, error) {
	rev, err := o.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return o.deleteOffer(tx, worker) })
	if err == nil {
		delete(o.written, worker)
	}

	return rev, err
}

// deleteExpired leaves an offer that another server has written since.
func (o *workerOffers) deleteExpired(ctx context.Context) error {
	for worker, written := range o.written {
		if time.Since(written.seenAt) < o.ttl {
			continue
		}

		_, err := o.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			row, _ := o.presences().GetTx(tx, worker) // an error of the store also fails the transaction
			if row.Value.Server != o.node.Name() {
				return nil
			}
			return o.deleteOffer(tx, worker)
		})

		if err != nil {
			return err
		}

		delete(o.written, worker)
	}

	return nil
}
