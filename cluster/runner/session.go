package runner

import "github.com/clusterparts/clusterparts/cluster/session"

// SessionWith tells the node how to serve sessions in the container, for the rest of this run. Call SessionWith before
// [Agent.Started]. The node may call a function of the backend just after Run has returned. A later call replaces the
// backend. Default: each call of a session returns errors.ErrUnsupported.
func (r Running) SessionWith(backend session.Backend) {
	if agent, fromNode := r.Agent.(interface{ SessionWith(session.Backend) }); fromNode {
		agent.SessionWith(backend)
	}
}
