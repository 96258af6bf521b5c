package agent

import "github.com/clusterparts/clusterparts/cluster/session"

// Session returns what the runner of a container offers to sessions, and a channel that is closed when the run ends.
func (a *Agent) Session(key string, placement uint64, container string) (session.Backend, <-chan struct{}, error) {
	run, err := a.findContainerRun(key, placement, container)
	if err != nil {
		return session.Backend{}, nil, err
	}

	return run.SessionBackend(), run.Ended(), nil
}
