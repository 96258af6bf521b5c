package loadbalancer

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// standby keeps the addresses answered while the node has no lease. The node cannot tell whether the majority is gone,
// or has given the addresses to others. So the node stands by for all addresses that it could serve, and its announcer
// answers for those that no other machine answers for. A standby is safe for concurrent use.
type standby struct {
	*addon
	file    savedFile
	isUsed  chan struct{} // closed once set is there
	set     func(context.Context, []netip.Addr) error
	changed chan struct{} // holds one signal

	mu       sync.Mutex        // held across set and the writes of file, so that both end with the latest addresses
	statuses map[string]Status // of the pools' services, as the cluster last had them; nil before its first answer
	serves   map[string]bool   // by service: this node's proxy has somewhere to send; nil before the proxy has loaded
	addrs    []netip.Addr      // that the node could serve; sorted
	given    []netip.Addr      // to set
	saved    *[]netip.Addr     // in file; nil if that is unknown
	since    time.Time         // when the node began to stand by; zero while it does not
	until    time.Time         // when the node stops standing by; zero until it has a lease again
	isFinal  bool              // the node stands by until it is closed
}

func newStandby(a *addon) *standby {
	return &standby{
		addon:   a,
		file:    newSavedFile(a.node.Config().Dir),
		isUsed:  make(chan struct{}),
		changed: make(chan struct{}, 1),
	}
}

// use is called at most once, with the announcer's SetStandby. Without that call the standby does nothing.
func (s *standby) use(set func(context.Context, []netip.Addr) error) {
	s.set = set
	close(s.isUsed)
}

// run keeps the addresses up to date, also while the node has a lease. The ticks notice a change of the node's labels.
func (s *standby) run(ctx context.Context) {
	select {
	case <-s.isUsed:
	case <-ctx.Done():
		return
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		retry.Forever(ctx, s.ttl, s.followServices, func(err error) {
			if !duty.IsNodeStopping(err) {
				s.log.Warn("loop failed and is started again", "loop", "following services", "error", err)
			}
		})
	})

	tick := time.NewTicker(s.ttl / 3)
	defer tick.Stop()

	for {
		select {
		case <-s.changed:
		case <-tick.C:
		case <-ctx.Done():
			return
		}

		s.change(ctx, func() {})
	}
}

// followServices needs no majority, since it follows what the node's own proxy has.
func (s *standby) followServices(ctx context.Context) error {
	serves := map[string]bool{}
	hasChanged := true

	remove := func(key string) error { //nolint:unparam // the form that Follow takes
		hasChanged = hasChanged || serves[key]
		delete(serves, key)
		return nil
	}

	set := func(service clusterparts.Service) error {
		if !canServe(&service, s.node.Name()) {
			return remove(service.Key())
		}

		hasChanged = hasChanged || !serves[service.Key()]
		serves[service.Key()] = true
		return nil
	}

	return clusterparts.Follow(ctx, func(uint64) error {
		if hasChanged {
			hasChanged = false
			s.change(ctx, func() { s.serves = maps.Clone(serves) })
		}
		return nil
	}, clusterparts.In(s.node.Endpoints.Watch, set, remove))
}

func canServe(service *clusterparts.Service, node string) bool {
	if service.EffectiveType() != clusterparts.TypeLoadBalancer {
		return false
	}
	if service.ExternalPolicy != clusterparts.PolicyLocal {
		return true
	}

	_, hasEndpoint := findServingNodes(service)[node]
	return hasEndpoint
}

// setStatuses is called while the node has a lease. After an outage the node goes on standing by for two leases, since
// the statuses name a dead node until that node's lease has ended.
func (s *standby) setStatuses(statuses map[string]Status) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.statuses = statuses
	if !s.since.IsZero() && s.until.IsZero() && !s.isFinal {
		s.until = time.Now()
		if time.Since(s.since) > s.ttl {
			s.until = s.until.Add(2 * s.ttl)
		}
	}

	chans.Signal(s.changed)
}

// begin is called when the node has lost its lease.
func (s *standby) begin(ctx context.Context) { s.change(ctx, s.activate) }

// beginWith is called at the node's start, with the addresses from the file.
func (s *standby) beginWith(ctx context.Context, saved []netip.Addr) {
	s.change(ctx, func() {
		s.addrs, s.saved = saved, &saved
		s.activate()
	})
}

// beginForGood makes the node stand by until it is closed, even if it still has a lease. A node that shuts down calls
// it, so that it keeps answering for the addresses that no other machine takes over.
func (s *standby) beginForGood(ctx context.Context) {
	s.change(ctx, func() {
		s.isFinal = true
		s.activate()
	})
}

// activate needs mu.
func (s *standby) activate() {
	s.until = time.Time{}
	if s.since.IsZero() {
		s.since = time.Now()
	}
}

// forget is for a worker that is not selected.
func (s *standby) forget(ctx context.Context) {
	s.change(ctx, func() { s.statuses, s.addrs, s.since = nil, nil, time.Time{} })
}

// readOwnRow does not wait for a replica that is not synced, since the standby must work without a majority.
func (s *standby) readOwnRow(ctx context.Context) (_ cluster.NodeInfo, hasRow bool) {
	if store := s.node.Store; store != nil && !store.Stats().Synced {
		return cluster.NodeInfo{}, false
	}

	row, err := s.node.Share.Nodes.Get(ctx, s.node.Name(), raftstore.Local())
	return row.Value, err == nil
}

// change calls f with mu, and then brings the announcer and the file in line.
func (s *standby) change(ctx context.Context, f func()) {
	if !chans.IsClosed(s.isUsed) {
		return
	}

	own, hasRow := s.readOwnRow(ctx)

	s.mu.Lock()
	defer s.mu.Unlock()

	f()
	if !s.until.IsZero() && !time.Now().Before(s.until) {
		s.since, s.until = time.Time{}, time.Time{}
	}

	if s.statuses != nil && s.serves != nil && hasRow {
		s.addrs = nil
		if !s.isExcluded(own) {
			s.addrs = listServed(s.statuses, s.serves)
		}
	}

	s.updateAnnouncer(ctx)
	s.updateFile()
}

// listServed returns the sorted addresses of which the node serves all services.
func listServed(statuses map[string]Status, serves map[string]bool) (addrs []netip.Addr) {
	isUnserved := map[netip.Addr]bool{}
	for key, status := range statuses {
		for _, addr := range status.Addrs {
			isUnserved[addr] = isUnserved[addr] || !serves[key]
		}
	}

	for addr, unserved := range isUnserved {
		if !unserved {
			addrs = append(addrs, addr)
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

// updateAnnouncer needs mu. After a failure the next tick tries again.
func (s *standby) updateAnnouncer(ctx context.Context) {
	var wanted []netip.Addr
	if !s.since.IsZero() {
		wanted = s.addrs
	}
	if slices.Equal(wanted, s.given) {
		return
	}

	// A FieldError is about single addresses, and the node that announces them reports it.
	err := s.set(ctx, wanted)
	if _, isAddress := errors.AsType[*clusterparts.FieldError](err); err == nil || isAddress {
		s.given = wanted
	}
}

// updateFile needs mu. A failure is not repeated until the addresses change, so that a full disk does not fill the log.
func (s *standby) updateFile() {
	if s.saved != nil && slices.Equal(*s.saved, s.addrs) {
		return
	}

	s.saved = new(s.addrs)
	if err := s.file.save(s.addrs); err != nil {
		s.log.Warn("the addresses are not saved; after a restart without a majority, they would not be announced",
			"error", err)
	}
}
