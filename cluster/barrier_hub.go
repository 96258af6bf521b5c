package cluster

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// barrierHub runs the rounds of the barrier for the nodes that connect to it. Every node has one; they all use the leader's.
type barrierHub struct {
	node *Node

	mu      sync.Mutex
	up      map[string]bool // always with this node, whose own progress vouches for the rest of the map
	peers   map[string]*barrierPeer
	reached map[string]uint64
	wanted  uint64
	state   barrierNotice
	pending map[string]bool   // the nodes that the round waits for; empty between rounds
	lagging map[string]uint64 // the nodes that rounds do not wait for, with the revision that they missed
	timer   *time.Timer
}

type barrierPeer struct {
	conn    *lineConn
	want    uint64
	told    barrierNotice
	changed chan struct{}
}

func newBarrierHub(n *Node) *barrierHub {
	return &barrierHub{
		node: n, up: map[string]bool{n.cfg.Name: true}, peers: map[string]*barrierPeer{}, reached: map[string]uint64{},
		pending: map[string]bool{}, lagging: map[string]uint64{},
	}
}

func (h *barrierHub) setNodeUp(name string, up bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if name == h.node.cfg.Name || h.up[name] == up {
		return
	}
	if up {
		if h.up[name] = true; len(h.pending) > 0 && h.reached[name] < h.state.Ask {
			h.pending[name] = true
		}
		return
	}
	delete(h.up, name)
	delete(h.pending, name)
	delete(h.lagging, name)
	h.advanceRounds()
}

func (h *barrierHub) serveBarrier(c *lineConn, from string) error {
	peer := &barrierPeer{conn: c, changed: make(chan struct{}, 1)}
	h.replacePeer(from, nil, peer)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer c.SetDeadline(time.Unix(1, 0)) //nolint:errcheck // it only frees a blocked writer
	defer h.replacePeer(from, peer, nil)
	wg.Go(func() {
		for range peer.changed {
			h.mu.Lock()
			notice := h.state
			h.mu.Unlock()
			if c.sendLine(notice) != nil {
				return
			}
		}
	})
	for {
		var r barrierRequest
		if err := c.receiveLine(&r); err != nil {
			return err
		}
		h.noteRequest(from, peer, r)
	}
}

// replacePeer registers a node's new connection, or forgets one that has ended.
func (h *barrierHub) replacePeer(name string, ended, fresh *barrierPeer) {
	h.mu.Lock()
	defer h.mu.Unlock()
	current := h.peers[name]
	if fresh != nil {
		if h.peers[name] = fresh; current != nil {
			_ = current.conn.SetDeadline(time.Unix(1, 0))
		}
		delete(h.reached, name) // it may have restarted
		return
	}
	if close(ended.changed); current == ended {
		delete(h.peers, name)
		delete(h.reached, name)
	}
	if len(h.peers) == 0 && h.timer != nil { // another node leads now, or this one closes
		h.timer.Stop()
		clear(h.pending)
		clear(h.lagging)
		h.state.Ask, h.wanted = h.state.Settled, 0
	}
}

func (h *barrierHub) noteRequest(from string, peer *barrierPeer, r barrierRequest) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.peers[from] != peer {
		return
	}
	peer.want, h.wanted, h.reached[from] = r.Want, max(h.wanted, r.Want), r.Reached
	if r.Reached >= h.state.Ask {
		delete(h.pending, from)
	}
	if missed, ok := h.lagging[from]; ok && r.Reached >= missed {
		delete(h.lagging, from)
	}
	h.advanceRounds()
	h.notifyPeer(peer)
}

// advanceRounds ends a round that waits for nobody, and begins the next if one is wanted. The caller holds mu.
func (h *barrierHub) advanceRounds() {
	for len(h.pending) == 0 {
		before, everywhere := h.state, h.state.Ask
		for name := range h.up {
			everywhere = min(everywhere, h.reached[name])
		}
		h.state.Settled, h.state.Everywhere = h.state.Ask, max(h.state.Everywhere, everywhere)
		if h.timer != nil {
			h.timer.Stop()
		}
		if h.wanted > h.state.Ask {
			h.beginRound()
		}
		if h.state == before {
			return
		}
		for _, peer := range h.peers {
			h.notifyPeer(peer)
		}
	}
}

func (h *barrierHub) beginRound() {
	ask := h.wanted
	h.state.Ask = ask
	for name := range h.up {
		if _, skipped := h.lagging[name]; !skipped && h.reached[name] < ask {
			h.pending[name] = true
		}
	}
	h.timer = time.AfterFunc(2*h.node.timings.lease, func() { h.abandonRound(ask) }) // a dead node is Down by then
}

// abandonRound stops waiting for the nodes that are up but do not keep up.
func (h *barrierHub) abandonRound(ask uint64) {
	h.mu.Lock()
	var late []string
	if h.state.Ask == ask {
		late = slices.Sorted(maps.Keys(h.pending))
		for _, name := range late {
			h.lagging[name] = ask
		}
		clear(h.pending)
		h.advanceRounds()
	}
	h.mu.Unlock()
	if len(late) > 0 {
		h.node.log.Warn("pods start and stop without waiting for nodes that lag behind", "nodes", late, "revision", ask)
	}
}

// notifyPeer sends the state if it has news for that node. The caller holds mu.
func (h *barrierHub) notifyPeer(p *barrierPeer) {
	if s := h.state; s.Ask > p.told.Ask || s != p.told && p.want > p.told.Everywhere {
		p.told = s
		signalChange(p.changed)
	}
}

func (h *barrierHub) countLagging() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.lagging)
}
