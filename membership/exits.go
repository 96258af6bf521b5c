package membership

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// A process that has exited cannot refute a suspicion, so waiting for one is wasted time. When a tether ends, several
// members examine its peer. If they agree that the process is gone, it fails at once. If not, nothing happens, and the
// probes decide.

const (
	askedWitnesses   = 4 // besides the member whose tether has ended
	neededWitnesses  = 2 // of those; all of them if the cluster has fewer
	examinationPings = 3

	// exitAccuser is the sender in the dead message about an exit. No wire name is like it, and members of every
	// version pass it on.
	exitAccuser = "~exit"
)

var errInconclusive = errors.New("the member neither responds nor has exited")

// finding is a witness's response to methodExamine.
type finding struct {
	hasExited   bool   // otherwise the boot has responded
	incarnation uint32 // the latest that the witness knows
}

func (f finding) encode() []byte {
	if !f.hasExited {
		return nil
	}
	return binary.BigEndian.AppendUint32(nil, f.incarnation)
}

func decodeFinding(b []byte) finding {
	if len(b) < 4 {
		return finding{}
	}
	return finding{hasExited: true, incarnation: binary.BigEndian.Uint32(b)}
}

// inquireIntoExit fails a boot if this member and enough witnesses find that it has exited, and none hears from it.
func (m *Members) inquireIntoExit(wire string) {
	witnesses, needed := m.pickWitnesses(wire)
	if len(witnesses) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(m.ctx, m.cfg.ProbeTimeout+m.cfg.ProbeInterval)
	defer cancel()

	node := m.node.Load()
	witnesses[m.cfg.Name] = node.advertise
	exitedFor := map[string]bool{}
	var incarnation uint32
	m.callMembers(ctx, witnesses, rpcRequest{methodExamine, node.inbox.self, []byte(wire)},
		func(name string, response []byte, err error) bool {
			if err != nil { // the witness is down, too old, or cannot tell
				return true
			}

			f := decodeFinding(response)
			if !f.hasExited {
				clear(exitedFor)
				return false
			}

			exitedFor[name] = true
			incarnation = max(incarnation, f.incarnation)
			return true
		})

	if !exitedFor[m.cfg.Name] || len(exitedFor) < 1+needed {
		return
	}

	incarnation++ // the boot's last announcement may still be spreading, and must not revive it
	node.inbox.noteExit(wire, incarnation)
	m.spreadAccusation(node, wire, packet.EncodeAccusation(packet.DeadMsg, wire, incarnation, exitAccuser))
}

// pickWitnesses returns random other members by name, and how many of them must confirm an exit. It returns none unless
// the boot is up.
func (m *Members) pickWitnesses(wire string) (witnesses map[string]netip.AddrPort, needed int) {
	m.mu.Lock()
	defer m.mu.Unlock()

	accused := m.view.boots[wire]
	if accused == nil || !accused.memberState().Up() {
		return nil, 0
	}

	var candidates []*Member
	for name, x := range m.view.members {
		if x.State.Up() && name != m.cfg.Name && name != accused.memberName() {
			candidates = append(candidates, x)
		}
	}

	witnesses = map[string]netip.AddrPort{}
	for _, i := range rand.Perm(len(candidates)) {
		if x := candidates[i]; x.State == Alive && len(witnesses) < askedWitnesses {
			witnesses[x.Name] = x.Addr
		}
	}

	return witnesses, min(neededWitnesses, len(candidates))
}

// handleExamine serves methodExamine. A boot has exited if it answers no ping, and its port then refuses a stream or
// belongs to a later boot. The pings come first because a dying process may close its port after its tether.
func (m *Members) handleExamine(ctx context.Context, req rpcRequest) ([]byte, error) {
	wire := string(req.body)
	var addr netip.AddrPort
	m.mu.Lock()
	if b := m.view.boots[wire]; b != nil {
		addr = b.addr
	}
	m.mu.Unlock()

	if !addr.IsValid() {
		return nil, ErrNotUp
	}

	node := m.node.Load()
	if m.answersPings(ctx, node, wire, addr) {
		return finding{}.encode(), nil
	}

	found, err := m.callMember(ctx, "", addr, rpcRequest{method: methodGetName, wire: node.inbox.self})
	switch {
	case err == nil && string(found) == wire:
		return finding{}.encode(), nil
	case err == nil && haveSameName(string(found), wire), platform.IsConnRefused(err):
		return finding{hasExited: true, incarnation: node.inbox.incarnationOf(wire)}.encode(), nil
	}

	return nil, errInconclusive
}

func haveSameName(wire, other string) bool {
	name, _, ok := splitWireName(wire)
	otherName, _, _ := splitWireName(other)
	return ok && name == otherName
}

// answersPings pings a boot a few times within ProbeTimeout, and reports whether an ack has come.
func (m *Members) answersPings(ctx context.Context, node *swimNode, wire string, addr netip.AddrPort) bool {
	in := node.inbox
	in.mu.Lock()
	in.rollPings++
	seq := rollCallSeq | in.rollPings
	in.unacked[seq] = true
	in.mu.Unlock()
	defer in.markPresent(seq)

	for range examinationPings {
		// An error is as good as a loss.
		_, _ = node.WriteTo(packet.EncodePing(seq, wire, in.self, node.advertise), addr.String())
		retry.Sleep(ctx, m.cfg.ProbeTimeout/examinationPings)

		in.mu.Lock()
		isAcked := !in.unacked[seq]
		in.mu.Unlock()
		if isAcked {
			return true
		}
	}

	return false
}

func (in *inbox) incarnationOf(wire string) uint32 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return max(1, in.suspicions[wire].incarnation)
}

// noteExit records a dead message from exitAccuser that memberlist is about to receive.
func (in *inbox) noteExit(wire string, incarnation uint32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if a := in.accusationOf(wire, incarnation); a != nil {
		a.hasExited = true
	}
}
