package barrier

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Hub runs the rounds of the barrier for the nodes that connect to it. Every node has one; they all use the leader's.
type Hub struct {
	name     string // of its node
	patience time.Duration
	log      *slog.Logger

	mu      sync.Mutex
	up      map[string]bool // always with this node, whose own progress vouches for the rest of the map
	peers   map[string]*hubPeer
	reached map[string]uint64
	wanted  uint64
	state   notice
	pending map[string]bool   // the nodes that the round waits for; empty between rounds
	lagging map[string]uint64 // the nodes that rounds do not wait for, with the revision that they missed
	timer   *time.Timer
}

type hubPeer struct {
	conn    *peer.Conn
	want    uint64
	told    notice
	changed chan struct{}
}

// NewHub returns the hub of the named node. A round stops waiting for a node after patience.
func NewHub(name string, patience time.Duration, log *slog.Logger) *Hub {
	return &Hub{
		name:     name,
		patience: patience,
		log:      log,
		up:       map[string]bool{name: true},
		peers:    map[string]*hubPeer{},
		reached:  map[string]uint64{},
		pending:  map[string]bool{},
		lagging:  map[string]uint64{},
	}
}

// SetNodeUp says whether rounds wait for a node. The hub's own node must not reach a revision before this has been said
// for it.
func (h *Hub) SetNodeUp(name string, up bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if name == h.name || h.up[name] == up {
		return
	}

	if up {
		h.up[name] = true
		if len(h.pending) > 0 && h.reached[name] < h.state.Ask {
			h.pending[name] = true
		}
		return
	}

	delete(h.up, name)
	delete(h.pending, name)
	delete(h.lagging, name)
	h.advanceRounds()
}

// Accept is the peer.Handler of [Request].
func (h *Hub) Accept(from string, _ json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	return func(_ context.Context, c *peer.Conn) error { return h.serveNode(c, from) }, nil
}

func (h *Hub) serveNode(c *peer.Conn, from string) error {
	node := &hubPeer{conn: c, changed: make(chan struct{}, 1)}
	h.replacePeer(from, nil, node)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer c.SetDeadline(time.Unix(1, 0)) //nolint:errcheck // it only frees a blocked writer
	defer h.replacePeer(from, node, nil)

	wg.Go(func() {
		for range node.changed {
			h.mu.Lock()
			news := h.state
			h.mu.Unlock()
			if c.SendLine(news) != nil {
				return
			}
		}
	})

	for {
		var r progress
		if err := c.ReceiveLine(&r); err != nil {
			return err
		}
		h.noteProgress(from, node, r)
	}
}

// replacePeer registers a node's new connection, or forgets one that has ended.
func (h *Hub) replacePeer(name string, ended, fresh *hubPeer) {
	h.mu.Lock()
	defer h.mu.Unlock()

	current := h.peers[name]
	if fresh != nil {
		h.peers[name] = fresh
		if current != nil {
			_ = current.conn.SetDeadline(time.Unix(1, 0))
		}
		delete(h.reached, name) // it may have restarted
		return
	}

	close(ended.changed)
	if current == ended {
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

func (h *Hub) noteProgress(from string, node *hubPeer, r progress) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.peers[from] != node {
		return
	}

	node.want, h.wanted, h.reached[from] = r.Want, max(h.wanted, r.Want), r.Reached
	if r.Reached >= h.state.Ask {
		delete(h.pending, from)
	}

	if missed, ok := h.lagging[from]; ok && r.Reached >= missed {
		delete(h.lagging, from)
	}

	h.advanceRounds()
	h.notifyPeer(node)

	if r.Ping {
		chans.Signal(node.changed)
		// A node behind a broken link cannot say that it has gone to another hub. It is waited for all the same.
		_ = node.conn.SetReadDeadline(time.Now().Add(h.patience))
	}
}

// advanceRounds ends a round that waits for nobody, and begins the next if one is wanted. The caller holds mu.
func (h *Hub) advanceRounds() {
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

		for _, node := range h.peers {
			h.notifyPeer(node)
		}
	}
}

func (h *Hub) beginRound() {
	ask := h.wanted
	h.state.Ask = ask
	for name := range h.up {
		if _, skipped := h.lagging[name]; !skipped && h.reached[name] < ask {
			h.pending[name] = true
		}
	}
	h.timer = time.AfterFunc(h.patience, func() { h.abandonRound(ask) })
}

// abandonRound stops waiting for the nodes that are up but do not keep up.
func (h *Hub) abandonRound(ask uint64) {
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
		h.log.Warn("pods start and stop without waiting for nodes that lag behind", "nodes", late, "revision", ask)
	}
}

// notifyPeer sends the state if it has news for that node. The caller holds mu.
func (h *Hub) notifyPeer(p *hubPeer) {
	if s := h.state; s.Ask > p.told.Ask || s != p.told && p.want > p.told.Everywhere {
		p.told = s
		chans.Signal(p.changed)
	}
}

// Lagging returns how many nodes are up, but too slow for rounds to wait for them.
func (h *Hub) Lagging() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.lagging)
}
