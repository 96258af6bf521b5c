package podrun

import "github.com/clusterparts/clusterparts/cluster/session"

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
