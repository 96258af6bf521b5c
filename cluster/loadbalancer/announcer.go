package loadbalancer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// leasingStore is a server's store, or a worker's client of it.
type leasingStore interface {
	table.Store
	duty.Granter
}

// announceOwn offers this node as an announcer, and announces what the leader gives it for as long as the offer's lease
// lives. The leader gives an address to another node only after that, so a node that is cut off only stands by then.
func (a *addon) announceOwn(ctx context.Context, store leasingStore) error {
	return duty.WithLease(ctx, store, a.ttl, func(ctx context.Context, lease raftstore.LeaseID) error {
		if a.leaving.Load() {
			<-ctx.Done()
			return nil
		}

		if _, err := store.Put(ctx, announcerPrefix+a.node.Name(), []byte(offerValue),
			raftstore.OnLease(lease)); err != nil {
			return err
		}

		err := a.followStatuses(ctx, store)
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.ttl)
		defer cancel()

		a.standby.begin(ending) // first, so that the node's own addresses have no gap

		return errors.Join(err, a.setAnnounced(ending, nil))
	})
}

func (a *addon) followStatuses(ctx context.Context, store leasingStore) error {
	var services atomic.Pointer[[]string] // to fetch, as of the last sync
	services.Store(new([]string))
	if a.node.IsWorker() {
		defer a.startFetching(ctx, &services)()
	}

	statuses := map[string]Status{} // of the pools' services
	hasChanged := true
	var announced []netip.Addr
	isFirst := true // the application's Announce may have state from before a crash
	sync := func(rev uint64) error {
		if !hasChanged {
			return nil
		}
		hasChanged = false

		addrs, own, others := splitStatuses(statuses, a.node.Name())
		services.Store(new(slices.Concat(own, others[:min(len(others), maxStandbyFetches)])))
		defer a.standby.setStatuses(maps.Clone(statuses)) // last, so that no address of this node has a gap

		if slices.Equal(addrs, announced) && !isFirst {
			return nil
		}

		if slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return !slices.Contains(announced, addr) }) {
			a.prepareProxy(ctx, rev, own)
		}

		announced, isFirst = addrs, false
		return a.setAnnounced(ctx, addrs)
	}

	remove := func(key string) error { //nolint:unparam // the form that Follow takes
		delete(statuses, key)
		hasChanged = true
		return nil
	}

	return clusterparts.Follow(ctx, sync, clusterparts.In(Statuses(store).Watch, func(s Status) error {
		if s.Provided {
			return remove(s.Service)
		}

		statuses[s.Service] = s
		hasChanged = true
		return nil
	}, remove))
}

// maxStandbyFetches limits the services of other nodes that a worker fetches so that it can stand by for them. A worker
// keeps only 512 namespaces, and needs room for those of its own addresses and of its gateway.
const maxStandbyFetches = 128

// splitStatuses returns a node's addresses, the keys of its services, and the keys of the other services, all sorted.
func splitStatuses(statuses map[string]Status, node string) (addrs []netip.Addr, own, others []string) {
	for _, key := range slices.Sorted(maps.Keys(statuses)) {
		if s := statuses[key]; s.Node == node {
			own = append(own, key)
			addrs = append(addrs, s.Addrs...)
		} else {
			others = append(others, key)
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), own, others
}

// prepareProxy lets the first packet find its rule. A broken proxy holds up no withdrawal.
func (a *addon) prepareProxy(ctx context.Context, rev uint64, services []string) {
	ctx, cancel := context.WithTimeout(ctx, a.ttl/10)
	defer cancel()

	a.fetchNamespaces(ctx, services)
	if a.node.Proxy != nil {
		_ = a.node.Proxy.WaitRevision(ctx, rev)
	}
}

// startFetching repeats a worker's fetches. One may have failed, or a service may have come to an address that the
// worker announces already.
func (a *addon) startFetching(ctx context.Context, services *atomic.Pointer[[]string]) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(ctx, a.ttl/3) {
			a.fetchNamespaces(ctx, *services.Load())
		}
	})

	return func() {
		cancel()
		wg.Wait()
	}
}

func (a *addon) fetchNamespaces(ctx context.Context, services []string) {
	for _, service := range services {
		namespace, _, _ := strings.Cut(service, "/")
		_ = a.node.Internals().FetchNamespace(ctx, namespace) // the fetch goes on after ctx has ended
	}
}

func (a *addon) setAnnounced(ctx context.Context, addrs []netip.Addr) error {
	if err := retry.CatchPanic(func() error { return a.Announce(ctx, slices.Clone(addrs)) }); err != nil {
		return fmt.Errorf("loadbalancer: announcing %v: %v",
			addrs, err) //nolint:errorlint // Follow would pass over a FieldError
	}
	a.announced.Store(int64(len(addrs)))
	return nil
}

// handOver withdraws this node's offer, and waits until the leader has taken its addresses from it.
func (a *addon) handOver(ctx context.Context, store leasingStore) error {
	ctx, cancel := context.WithTimeout(ctx, 2*a.ttl) // a leader that has just died is replaced by then
	defer cancel()

	_, err := store.Delete(retry.HideDeadline(ctx), announcerPrefix+a.node.Name())
	for err == nil && a.announced.Load() > 0 {
		if !retry.Sleep(ctx, a.ttl/1000) {
			err = ctx.Err()
		}
	}

	if err != nil {
		return fmt.Errorf("loadbalancer: handing over the addresses: %w", err)
	}

	return nil
}
