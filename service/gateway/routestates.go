package gateway

import (
	"context"
	"sync"
	"sync/atomic"
)

// routeState is what lasts as long as there is a route of its name. It is made when the route is first used.
type routeState struct {
	name   string
	gone   context.Context
	remove context.CancelFunc

	clientErrors, serverErrors, received, sent atomic.Uint64
	duration                                   atomic.Int64
	buckets                                    [len(durationBuckets) + 1]atomic.Uint64
}

// stateHandover orders the making of states with the swap of snapshots. A state is made only in the current snapshot,
// and only if the previous one has none to hand over.
type stateHandover struct {
	mu       sync.Mutex
	previous *snapshot // nil: all its states have been handed over
}

// stateOfRoute returns the state for a route of the snapshot. If the route has been removed meanwhile, so is its state.
func (g *Gateway) stateOfRoute(routes *snapshot, r *route) *routeState {
	if state := routes.states[r.index].Load(); state != nil {
		return state
	}

	g.handover.mu.Lock()
	defer g.handover.mu.Unlock()

	current, index, exists := g.snapshot.Load(), int(r.index), true
	if current != routes {
		index, exists = current.findRoute(r.name, index)
	}

	var state *routeState
	if exists {
		state = current.states[index].Load()
	}

	if previous := g.handover.previous; state == nil && previous != nil {
		if i, existed := previous.findRoute(r.name, index); existed {
			state = previous.states[i].Load()
		}
	}

	if state == nil {
		state = &routeState{name: r.name}
		state.gone, state.remove = context.WithCancel(context.Background())
		if !exists {
			state.remove()
		}
	}

	if exists {
		current.states[index].Store(state)
	}

	return state
}

// swapSnapshot makes next the current one. handOverStates must follow, under the same g.mu.
func (g *Gateway) swapSnapshot(next *snapshot) (previous *snapshot) {
	g.handover.mu.Lock()
	defer g.handover.mu.Unlock()
	g.handover.previous = g.snapshot.Swap(next)
	return g.handover.previous
}

// handOverStates ends the states of the routes that have gone. It holds no lock that a request needs, and looks a name
// up only where the order of the routes has changed.
func (g *Gateway) handOverStates(previous, next *snapshot, pace *pacer) {
	shift := 0
	for i := range previous.states {
		state := previous.states[i].Load()
		if state == nil {
			continue
		}

		pace.stepAndMaybePause()
		if index, stays := next.findRoute(previous.routeAt(i).name, i+shift); stays {
			next.states[index].Store(state)
			shift = index - i
		} else {
			state.remove()
		}
	}

	g.handover.mu.Lock()
	defer g.handover.mu.Unlock()

	g.handover.previous = nil
}
