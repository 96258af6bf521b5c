package raftstore

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// nameGuard confirms and reports that two running nodes have one name, and bars the later one from voting.
type nameGuard struct {
	node *raftNode

	mu          sync.Mutex
	confirmedAt map[datadir.NodeID]time.Time // by the ID of the later node
}

// confirmConflict runs on the leader. It calls the duplicate, the holder, and the duplicate again, each once the one
// before has answered. A node and its replacement never pass, however late their messages arrive, because they never
// run together.
func (g *nameGuard) confirmConflict(c autopilot.NameConflict) {
	var body []byte
	for _, m := range []autopilot.Server{c.Holder, c.Duplicate} {
		body = codec.AppendString(codec.AppendString(body, string(m.ID)), m.Addr)
	}

	ifAnswered := func(id datadir.NodeID, kind byte, body []byte, then func()) {
		g.node.rpc.ClientFor(id).Call(kind, body, func(_ []byte, err error) {
			if err == nil {
				then()
			}
		})
	}

	ifAnswered(c.Duplicate.ID, rpc.KindTerm, nil, func() {
		ifAnswered(c.Holder.ID, rpc.KindNameConflict, body, func() {
			g.node.peerTable.MarkNameTaken(c.Duplicate.ID)
			ifAnswered(c.Duplicate.ID, rpc.KindNameConflict, body, func() { g.reportConflict(c) })
		})
	})
}

// handleNameConflict runs on both nodes of a conflict.
func (g *nameGuard) handleNameConflict(body []byte, reply rpc.ReplyFunc) {
	n, d := g.node, &codec.Decoder{B: body}
	var c autopilot.NameConflict
	for _, m := range []*autopilot.Server{&c.Holder, &c.Duplicate} {
		m.ID, m.Addr = datadir.NodeID(d.Text()), d.Text()
	}

	if d.End() != nil || n.id != c.Holder.ID && n.id != c.Duplicate.ID {
		reply(rpc.Refused, []byte("malformed conflict"))
		return
	}

	if n.id == c.Duplicate.ID {
		if err := n.dir.RecordVerdict(datadir.NameTaken); err != nil {
			n.FailStorage(err)
		}
	}

	g.reportConflict(c)
	reply(rpc.OK, nil)
}

// reportConflict logs and notifies once for as long as a conflict lasts.
func (g *nameGuard) reportConflict(c autopilot.NameConflict) {
	g.mu.Lock()
	g.expireConflictsLocked()
	_, known := g.confirmedAt[c.Duplicate.ID]
	g.confirmedAt[c.Duplicate.ID] = time.Now()
	g.mu.Unlock()

	if known {
		return
	}

	name := c.Holder.ID.Name()
	err := fmt.Errorf("raftstore: the name %q belongs to the node at %s, so the one at %s will never vote; "+
		"stop it, %s and give it another name", name, c.Holder.Addr, c.Duplicate.Addr, emptyDirectory)
	g.node.log.Error("two running nodes have one name", "error", err)
	g.node.notices.Send(Notice{Kind: NoticeNameConflict, Peer: name, Err: err})
}

// countConflicts returns the number of conflicts that were confirmed lately.
func (g *nameGuard) countConflicts() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.expireConflictsLocked()
	return len(g.confirmedAt)
}

func (g *nameGuard) expireConflictsLocked() {
	maps.DeleteFunc(g.confirmedAt, func(_ datadir.NodeID, at time.Time) bool {
		return time.Since(at) > 20*g.node.cfg.HeartbeatTimeout
	})
}
