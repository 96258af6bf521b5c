package glue

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

const stallCheckInterval = time.Second

// stalledNodes adds a taint to the nodes whose store hangs. Such a node would never learn of a new pod.
type stalledNodes struct {
	store    *raftstore.Store
	requests chan chan struct{} // to read the quorum at once, and then close the channel

	// Used only by the watch.
	yield     func(nodeEvent, error) bool
	latest    map[string]nodeEvent // the Puts, by key
	isStalled map[string]bool      // by name
}

func newStalledNodes(store *raftstore.Store) *stalledNodes {
	return &stalledNodes{store: store, requests: make(chan chan struct{})}
}

// taint returns nodes with the taints. The result is for one consumer.
func (s *stalledNodes) taint(nodes clusterparts.Watch[scheduler.Node]) clusterparts.Watch[scheduler.Node] {
	return func(ctx context.Context) iter.Seq2[nodeEvent, error] {
		return func(yield func(nodeEvent, error) bool) {
			s.yield, s.latest = yield, map[string]nodeEvent{}
			s.run(ctx, nodes)
		}
	}
}

// catchUp returns when the consumer has the taint of each node that the quorum reports as stalled, or ctx ends.
func (s *stalledNodes) catchUp(ctx context.Context) {
	if len(findStalled(s.store.Quorum(), nil)) == 0 {
		return
	}

	done := make(chan struct{})
	select {
	case s.requests <- done:
		<-done
	case <-ctx.Done():
	}
}

func (s *stalledNodes) run(ctx context.Context, nodes clusterparts.Watch[scheduler.Node]) {
	var source sync.WaitGroup
	defer source.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	events, ended := make(chan nodeEvent), make(chan error, 1)
	source.Go(func() { ended <- sendEvents(ctx, nodes, events) })

	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()

	for isWanted := s.readQuorum(); isWanted; {
		select {
		case ev := <-events:
			isWanted = s.forward(ev)
		case <-tick.C:
			isWanted = s.readQuorum()
		case done := <-s.requests:
			isWanted = s.readQuorum()
			close(done)
		case err := <-ended:
			s.yield(nodeEvent{}, err)
			return
		}
	}
}

func sendEvents(ctx context.Context, nodes clusterparts.Watch[scheduler.Node], events chan<- nodeEvent) error {
	for ev, err := range nodes(ctx) {
		if err != nil {
			return err
		}

		select {
		case events <- ev:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return clusterparts.ErrWatchEnded
}

// forward reports whether the consumer wants more events.
func (s *stalledNodes) forward(ev nodeEvent) bool {
	switch ev.Op {
	case clusterparts.Put:
		s.latest[ev.Key] = ev
		if s.isStalled[ev.Value.Name] {
			ev.Value.Taints = slices.Clip(ev.Value.Taints) // they are shared
			addConditionTaint(&ev.Value, "StoreUnavailable", scheduler.NoSchedule)
		}
	case clusterparts.Delete:
		delete(s.latest, ev.Key)
	case clusterparts.Reset:
		clear(s.latest)
	}

	return s.yield(ev, nil)
}

// readQuorum sends the nodes again whose state has changed, and reports whether the consumer wants more events.
func (s *stalledNodes) readQuorum() bool {
	before := s.isStalled
	s.isStalled = findStalled(s.store.Quorum(), before)
	if maps.Equal(before, s.isStalled) {
		return true
	}

	for _, ev := range s.latest {
		if name := ev.Value.Name; before[name] != s.isStalled[name] && !s.forward(ev) {
			return false
		}
	}
	return true
}

// findStalled keeps a node that was stalled while nothing is known of it, as during an election.
func findStalled(q raftstore.Quorum, before map[string]bool) map[string]bool {
	if len(q.Voters) == 0 {
		return before
	}

	stalled := map[string]bool{}
	for _, p := range q.Problems {
		isUnknown := p.Cause == raftstore.CauseUnproven || p.Cause == raftstore.CauseUnreachable
		if p.Cause == raftstore.CauseDisk || p.Cause == raftstore.CauseLagging || isUnknown && before[p.Node] {
			stalled[p.Node] = true
		}
	}
	return stalled
}
