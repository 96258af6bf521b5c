package membership

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// LoadTLS builds a [Config.TLS] from three PEM files: a certificate with its intermediates, its key, and the trusted
// CAs. Files that change are reloaded. LoadTLS is the same as raftstore.LoadTLS, which has the details. log may be nil.
func LoadTLS(cert, key, ca string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.Load(cert, key, ca, log)
	if err != nil {
		return nil, fmt.Errorf("membership: loading certificates: %w", err)
	}
	return c, nil
}

// refutationGrace is how long a member must be down before we accept another member's Forget for it. A live member that
// was falsely declared dead refutes that much sooner.
const refutationGrace = 2 * time.Second

// identityHooks connects the authenticator of a node to this member.
func (m *Members) identityHooks(n *swimNode) identity.Hooks {
	return identity.Hooks{
		CountDrop: func(f packet.DropReason, err error) { m.drops.countDrop(f, nil, slog.Any("error", err)) },
		LookupBoot: func(wire string) (known, alive bool) {
			m.mu.Lock()
			defer m.mu.Unlock()
			b := m.view.boots[wire]
			return b != nil, b != nil &&
				(b.swim == swimUp || b.swim == swimDown && time.Since(b.since) < refutationGrace)
		},
		Broadcast: func(name string, b []byte) { n.inbox.queue.QueueBroadcast(&broadcast{name: name, msg: b}) },
		Redeliver: func(announcement []byte) {
			if n.ctx.Err() == nil {
				n.injectPacket(announcement)
			}
		},
		RequestProofs: func(members map[string]netip.AddrPort, f func(string, []byte)) {
			ctx, cancel := context.WithTimeout(m.ctx, m.cfg.timing.dial)
			defer cancel()
			m.callMembers(ctx, members, rpcRequest{method: methodGetProof, wire: m.ownWireName()},
				func(name string, answer []byte, _ error) bool {
					f(name, answer)
					return true
				})
		},
	}
}
