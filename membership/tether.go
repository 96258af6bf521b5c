package membership

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// A tether is a silent stream from a member to its successor on a ring. When a process exits, its kernel closes its
// streams, so both of its neighbours learn of the exit without a probe. The end of a tether proves nothing: it only
// starts the inquiry of exits.go. A member that ends a tether on purpose first sends one byte.

const (
	// Several members take this one for their successor while their views differ. Beyond this number the oldest tether
	// is released.
	maxInboundTethers = 8
	maxTetherDelay    = 2 * time.Minute // between two attempts to open a tether
)

// flagExitResets, in the response to methodTether, means that the callee's kernel resets the streams of a process that
// exits, as Windows does.
const flagExitResets = 1

// tethers is the state of a member's tethers. Members.mu guards all but ctx and releaseAll.
type tethers struct {
	ctx        context.Context // ends when the member departs or closes
	releaseAll context.CancelFunc

	from, to        string // the wire names of the outbound tether's ends; to is empty if there is none
	releaseOutbound context.CancelFunc
	releaseInbound  []context.CancelFunc // of the latest inbound tethers, oldest first

	exitResets bool // the exit of this process would reset its streams
}

// successor returns the next live boot on the ring, or nil if there are too few members for a second witness. The ring
// is ordered by hash, because members with similar names tend to fail together.
func (v *view) successor() (next *boot) {
	own := hashViewEntry(v.self, nil)
	others, shortest := 0, uint64(0)
	for _, b := range v.boots {
		if b.wire == v.self || !b.memberState().Up() {
			continue
		}

		others++
		if distance := hashViewEntry(b.wire, nil) - own; next == nil || distance < shortest {
			next, shortest = b, distance
		}
	}

	if others < 2 {
		return nil
	}

	return next
}

// moveTether points the outbound tether at the current successor. m.mu must be held.
func (m *Members) moveTether() {
	var to string
	var addr netip.AddrPort
	if next := m.view.successor(); next != nil {
		to, addr = next.wire, next.addr
	}

	t := &m.tethers
	if t.from == m.view.self && t.to == to {
		return
	}
	if t.to != "" {
		t.releaseOutbound()
	}

	t.from, t.to = m.view.self, to
	if to == "" {
		return
	}

	ctx, release := context.WithCancel(t.ctx)
	t.releaseOutbound = release
	m.wg.Go(func() { m.keepTether(ctx, to, addr) })
}

// keepTether holds a tether to a boot, and replaces it whenever it ends, until ctx ends.
func (m *Members) keepTether(ctx context.Context, wire string, addr netip.AddrPort) {
	backoff := retry.Backoff{First: m.cfg.ProbeInterval, Max: maxTetherDelay}
	for ctx.Err() == nil {
		began := time.Now()
		if c, exitResets, err := m.openTether(ctx, wire, addr); err == nil {
			m.holdTether(ctx, c, wire, exitResets)
		}

		if time.Since(began) > requestTimeout {
			backoff.Reset()
		}
		retry.Sleep(ctx, backoff.Next())
	}
}

// openTether also reports whether the peer has said that its exit resets its streams.
func (m *Members) openTether(
	ctx context.Context, wire string, addr netip.AddrPort,
) (c net.Conn, exitResets bool, err error) {
	c, err = m.transport.dialStream(ctx, wire, addr.String(), packet.KindRequest, false, requestTimeout)
	if err != nil {
		return nil, false, err
	}

	var response []byte
	header := appendMessageHeader(nil, byte(methodTether&0xff), m.ownWireName())
	if _, err = c.Write(encodeRPCFrame(header, []byte(wire))); err == nil {
		response, err = readRPCFrame(c, 1+maxErrorText)
	}
	if err == nil && response[0] != statusOK {
		err = ErrUnanswered
	}

	if err != nil {
		_ = c.Close()
		return nil, false, err
	}

	return c, len(response) > 1 && response[1]&flagExitResets != 0, nil
}

// handleTether serves methodTether, up to the response.
func (m *Members) handleTether(req rpcRequest) ([]byte, error) {
	if string(req.body) != m.ownWireName() || m.tethers.ctx.Err() != nil {
		return nil, ErrNotUp
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if m.tethers.exitResets {
		return []byte{flagExitResets}, nil
	}
	return nil, nil
}

// holdInboundTether takes over the stream of a methodTether that has succeeded.
func (m *Members) holdInboundTether(c net.Conn, wire string) {
	t := &m.tethers
	ctx, release := context.WithCancel(t.ctx)
	defer release()

	m.mu.Lock()
	if len(t.releaseInbound) == maxInboundTethers {
		t.releaseInbound[0]()
		t.releaseInbound = slices.Delete(t.releaseInbound, 0, 1)
	}
	t.releaseInbound = append(t.releaseInbound, release)
	m.mu.Unlock()

	m.holdTether(ctx, c, wire, false)
}

// holdTether waits until the tether ends, or releases it when ctx ends. Either way it closes c.
func (m *Members) holdTether(ctx context.Context, c net.Conn, wire string, exitResets bool) {
	_ = c.SetDeadline(time.Time{}) // an error shows at the read
	stop := context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Now()) })
	defer stop()

	n, err := c.Read(make([]byte, 1))
	if isReleased := ctx.Err() != nil; isReleased && m.ctx.Err() == nil { // Close must look like a crash
		_ = c.SetWriteDeadline(time.Now().Add(m.cfg.ProbeTimeout))
		_, _ = c.Write([]byte{0}) // if this fails, the peer's inquiry finds us alive
	}
	_ = c.Close()

	if n == 0 && m.cfg.looksLikeExit(err, exitResets) && m.ctx.Err() == nil {
		m.inquireIntoExit(wire)
	}
}

// looksLikeExit reports whether a tether's error is what the exit of its peer would cause. A Unix kernel ends the idle
// streams of a process in good order. A reset comes from a firewall, whose REJECT rule would also fool the witnesses.
// Only on Windows, or on a Network of another kind, may an exit look like that.
func (s *settings) looksLikeExit(err error, exitResets bool) bool {
	return errors.Is(err, io.EOF) || platform.IsConnReset(err) && (exitResets || !s.usesSystemNetwork())
}
