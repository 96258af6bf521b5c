package api

import (
	"context"
	"net/http"
	"sync"
)

// maxNodeVisits bounds the visits through one server to one node. A worker has 1,024 streams, which all servers share,
// also for commands and files.
const maxNodeVisits = 192

// visitTurns shares out the visits to each node. A sandbox gets another turn only while it has fewer than are free, so
// it has at most half, and busy sandboxes leave some for the next. The zero value is ready.
type visitTurns struct {
	mu    sync.Mutex
	open  map[turnHolder]int
	freed chan struct{} // is closed and replaced when a visit ends
}

// turnHolder without a sandbox is the whole node.
type turnHolder struct{ node, sandbox string }

func (t *visitTurns) await(ctx context.Context, node, sandbox string) (leave func(), _ error) {
	ctx, cancel := context.WithTimeout(ctx, visitPatience)
	defer cancel()

	all, own := turnHolder{node: node}, turnHolder{node, sandbox}
	for {
		hasTurn, freed := t.try(all, own)
		if hasTurn {
			return func() { t.leave(all, own) }, nil
		}

		select {
		case <-freed:
		case <-ctx.Done():
			return nil, &visitError{http.StatusTooManyRequests, "The sandbox has too many open connections"}
		}
	}
}

func (t *visitTurns) try(all, own turnHolder) (hasTurn bool, freed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.open == nil {
		t.open, t.freed = map[turnHolder]int{}, make(chan struct{})
	}
	if t.open[own] >= maxNodeVisits-t.open[all] {
		return false, t.freed
	}

	t.open[all]++
	t.open[own]++
	return true, nil
}

func (t *visitTurns) leave(holders ...turnHolder) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, holder := range holders {
		t.open[holder]--
		if t.open[holder] == 0 {
			delete(t.open, holder)
		}
	}

	close(t.freed)
	t.freed = make(chan struct{})
}
