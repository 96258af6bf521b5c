package gateway

import (
	"context"
	"errors"
	"sync"
)

var errRemoved = errors.New("the endpoint has been removed, and Config.ResetRemoved is set")

// targetTable tells when an address has been removed, for Config.ResetRemoved. That an endpoint is gone does not say
// so: each change of a backend's settings replaces all its endpoints.
type targetTable struct {
	mu      sync.Mutex
	targets map[targetKey]*target
}

type targetKey struct{ service, addr string }

type target struct {
	endpoints int
	removed   context.Context
	remove    context.CancelFunc
}

// addEndpoint returns a context that ends once dropEndpoint has been called as often as addEndpoint.
func (t *targetTable) addEndpoint(key targetKey) (removed context.Context) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.targets == nil {
		t.targets = map[targetKey]*target{}
	}

	found := t.targets[key]
	if found == nil {
		found = &target{}
		found.removed, found.remove = context.WithCancel(context.Background())
		t.targets[key] = found
	}

	found.endpoints++
	return found.removed
}

func (t *targetTable) dropEndpoint(key targetKey) {
	t.mu.Lock()
	defer t.mu.Unlock()

	found := t.targets[key]
	found.endpoints--
	if found.endpoints == 0 {
		found.remove()
		delete(t.targets, key)
	}
}

func (e *endpoint) targetKey() targetKey { return targetKey{e.upstream.service, e.addr} }

// resetWhenRemoved makes the endpoint's requests end with its address. Tunnels watch e.removed themselves.
func (e *endpoint) resetWhenRemoved() {
	e.removed = e.upstream.gateway.targets.addEndpoint(e.targetKey())
	e.stopReset = context.AfterFunc(e.removed, func() { e.monitor.Abort(errRemoved) })
}
