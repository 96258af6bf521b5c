package podrun

import (
	"cmp"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// SessionWith is behind runner.Running.SessionWith.
func (r *Run) SessionWith(backend session.Backend) { r.backend.Store(&backend) }

// SessionBackend returns what SessionWith was given, or a backend that offers nothing.
func (r *Run) SessionBackend() session.Backend {
	if backend := r.backend.Load(); backend != nil {
		return *backend
	}
	return session.Backend{}
}

// Ended is closed once the runner has returned.
func (r *Run) Ended() <-chan struct{} { return r.closing }

// OnTake sets how the runner prepares for a command, which usually follows at once when a pod is taken from its pool.
func (r *Run) OnTake(prepare func()) { cmp.Or(r.parent, r).onTake.Store(&prepare) }

// ClaimOnTake returns what OnTake was given, once, and otherwise nil.
func (r *Run) ClaimOnTake() func() {
	if prepare := r.onTake.Swap(nil); prepare != nil {
		return *prepare
	}
	return nil
}
