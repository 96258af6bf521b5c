package raftstore

import (
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// addressGuard keeps a member's address in the configuration until the member answers at the new address that it
// advertises. A mistyped address would otherwise replace the only one that works. The leader would go on with the
// connections that it has, and the mistake would show only once the leader had failed.
type addressGuard struct {
	rpc    *rpc.Endpoint
	log    *slog.Logger
	wakeup wakeup // of runPeerLoop

	mu     sync.Mutex
	trials map[datadir.NodeID]*addressTrial
}

// addressTrial is what the calls to a member's new address have shown.
type addressTrial struct {
	addr        string
	isCalling   bool
	isConfirmed bool
	hasFailed   bool // and that was logged
}

// hideUnconfirmed gives each member of the view its address from the configuration, unless the member has answered at
// its new address. It calls the other new addresses, and does not wait for the answers.
func (g *addressGuard) hideUnconfirmed(v *autopilot.View) {
	g.endTrialsOfRemoved(v)

	for _, m := range v.Servers {
		i := slices.IndexFunc(v.Statuses, func(c autopilot.PeerStatus) bool { return c.ID == m.ID })
		if i < 0 || v.Statuses[i].Addr == m.Addr {
			g.endTrial(m.ID)
		} else if !g.confirm(m.ID, v.Statuses[i].Addr) {
			v.Statuses[i].Addr = m.Addr
		}
	}
}

func (g *addressGuard) endTrialsOfRemoved(v *autopilot.View) {
	g.mu.Lock()
	defer g.mu.Unlock()

	maps.DeleteFunc(g.trials, func(id datadir.NodeID, _ *addressTrial) bool {
		return !slices.ContainsFunc(v.Servers, func(m autopilot.Server) bool { return m.ID == id })
	})
}

func (g *addressGuard) endTrial(id datadir.NodeID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.trials, id)
}

// confirm reports whether the member has answered at addr. If not, it calls addr, unless a call is under way.
func (g *addressGuard) confirm(id datadir.NodeID, addr string) bool {
	g.mu.Lock()
	trial := g.trials[id]
	if trial == nil || trial.addr != addr {
		trial = &addressTrial{addr: addr}
		g.trials[id] = trial
	}

	before := *trial
	trial.isCalling = !trial.isConfirmed
	g.mu.Unlock()

	if !before.isConfirmed && !before.isCalling {
		client := g.rpc.ClientAt(addr)
		client.Call(rpc.KindTerm, nil, func(_ []byte, err error) {
			g.noteAnswer(id, trial, err == nil && client.Peer() == id)
		})
	}

	return before.isConfirmed
}

func (g *addressGuard) noteAnswer(id datadir.NodeID, trial *addressTrial, isFromMember bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	trial.isCalling, trial.isConfirmed = false, isFromMember
	switch {
	case isFromMember:
		g.wakeup.wakeLoop()
	case !trial.hasFailed:
		trial.hasFailed = true
		g.log.Warn("a peer does not answer at the address that it advertises; its earlier address stays in use",
			"peer", string(id), "addr", trial.addr)
	}
}
