package container

import (
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
)

func (t *target) offerSession() {
	t.pod.SessionWith(t.sessionBackend())
	if agent, fromNode := t.pod.Agent.(interface{ OnTake(func()) }); fromNode {
		agent.OnTake(cgroup.ExpectMove)
	}
}

// sessionBackend returns what the container offers to sessions.
func (t *target) sessionBackend() session.Backend {
	backend := session.Backend{
		Run:      t.runCommand,
		Start:    t.startCommand,
		Attach:   t.attachCommand,
		Signal:   t.signalCommand,
		Remove:   t.removeCommand,
		Commands: t.listCommands,
		Describe: t.recallCommand,
		Send:     t.sendInput,
		Resize:   t.resizeTerminal,

		Snapshot: t.sendSnapshot,
	}

	filecall.Sender(t.sendFileCall).Offer(&backend)
	return backend
}
