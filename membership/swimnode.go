package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime/pprof"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// rememberedPings is the number of pings whose acks stopMemberlist injects.
const rememberedPings = 256

// swimNode is one boot of this member: a memberlist, its inbox, and its access to the transport. memberlist cannot
// change a node's address, so a member whose address changes replaces its swimNode.
type swimNode struct {
	boot       string
	advertise  netip.AddrPort
	inbox      *inbox
	memberlist swimProtocol
	transport  *transport
	packets    chan *memberlist.Packet
	streams    chan net.Conn

	ctx    context.Context // cancelled when the node or the transport stops
	cancel context.CancelFunc

	mu     sync.Mutex
	pings  [rememberedPings]uint32 // ring buffer of the latest pings' sequence numbers
	npings int
}

func (m *Members) inbox() *inbox       { return m.node.Load().inbox }
func (m *Members) ownWireName() string { return m.inbox().self }

// startSwimNode starts a node that knows no other, and gets no traffic until it is stored in m.node.
func (m *Members) startSwimNode(boot string, advertise netip.AddrPort) (_ *swimNode, err error) {
	in := m.newOwnInbox(wireName(m.cfg.Name, boot))
	n := &swimNode{
		boot: boot, advertise: advertise, inbox: in, transport: m.transport,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn),
	}
	in.onPingSent = n.rememberPing

	in.auth, err = identity.NewAuthenticator(m.cfg.TLS, m.cfg.Cluster, in.self, m.identityHooks(n))
	if err != nil {
		return nil, fmt.Errorf("membership: creating an identity: %w", err)
	}

	m.mu.Lock()
	m.refreshOwnMeta(n)
	m.mu.Unlock()

	n.ctx, n.cancel = context.WithCancel(m.transport.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		// memberlist's goroutines inherit this label, which lets Close wait for them.
		pprof.Do(context.Background(), pprof.Labels("clusterparts/membership", m.goroutineLabel),
			func(context.Context) {
				n.memberlist, err = memberlist.Create(m.memberlistConfig(n))
			})
	})

	wg.Wait()
	if err != nil {
		n.cancel()
		return nil, fmt.Errorf("membership: starting: %w", err)
	}

	m.wg.Go(func() { in.auth.Run(n.ctx, m.cfg.GossipInterval) })

	return n, nil
}

func (m *Members) newOwnInbox(wire string) *inbox {
	in := newInbox(wire, 5*m.cfg.GossipInterval, m.wake)
	if m.cfg.Admit != nil {
		in.admissions, in.applicants = map[string]admission{}, map[string]netip.AddrPort{}
	}

	in.pushPullState = func(isNew bool) []byte {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.view.encodePushPull(time.Now(), isNew)
	}

	in.onMalformed = func() { m.drops.countDrop(packet.Malformed, nil) }
	return in
}

func (m *Members) memberlistConfig(n *swimNode) *memberlist.Config {
	cfg, in := m.cfg, n.inbox
	mc := memberlist.DefaultLANConfig()
	mc.Name = in.self
	mc.Transport = n
	mc.BindAddr = n.advertise.Addr().String()
	mc.BindPort = int(n.advertise.Port())
	mc.AdvertisePort = int(n.advertise.Port())
	mc.AdvertiseAddr = ""
	mc.TCPTimeout = cfg.timing.stream
	mc.RetransmitMult = retransmitMult
	mc.SuspicionMult = cfg.timing.suspicionMult
	mc.PushPullInterval = cfg.timing.pushPull
	mc.ProbeInterval, mc.ProbeTimeout, mc.GossipInterval = cfg.ProbeInterval, cfg.ProbeTimeout, cfg.GossipInterval
	mc.EnableCompression = false // packets are small, and the transport refuses compressed ones
	mc.HandoffQueueDepth = 4096
	mc.UDPBufferSize = 1400 - n.transport.env.Overhead()
	mc.Delegate, mc.Events, mc.Ping, mc.Alive = in, in, in, in
	mc.Logger = m.logs.memberlistLogger()
	return mc
}

// pushPull exchanges the full state with the member at addr.
func (n *swimNode) pushPull(addr string) error {
	_, err := n.memberlist.Join([]string{addr})
	return cmp.Or(errors.Unwrap(err), err) // a list of one error, which prints on several lines
}

// stopMemberlist stops the node without an announcement. It does not wait for memberlist's goroutines.
func (n *swimNode) stopMemberlist() {
	n.cancel()
	n.mu.Lock()
	pings := slices.Clone(n.pings[:min(n.npings, rememberedPings)])
	n.mu.Unlock()
	// Direct and indirect probes wait for acks that can no longer arrive. Inject those acks, so that the probes end.
	for _, seq := range pings {
		n.injectPacket(packet.EncodeAck(seq))
	}
	_ = n.memberlist.Shutdown() // only logs the transport's error, and ours has none
}

// rememberPing records the sequence number of an outgoing ping.
func (n *swimNode) rememberPing(seq uint32) {
	n.mu.Lock()
	n.pings[n.npings%rememberedPings] = seq
	n.npings++
	n.mu.Unlock()
}

// injectPacket passes a packet to memberlist as if it had been received. It gives up if memberlist has stopped reading.
func (n *swimNode) injectPacket(b []byte) {
	timer := time.NewTimer(50 * time.Millisecond)
	defer timer.Stop()
	select {
	case n.packets <- &memberlist.Packet{Buf: b, From: net.UDPAddrFromAddrPort(n.advertise), Timestamp: time.Now()}:
	case <-timer.C:
	}
}

// The remaining methods implement memberlist.NodeAwareTransport.

func (n *swimNode) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return n.advertise.Addr().AsSlice(), int(n.advertise.Port()), nil
}

func (n *swimNode) WriteTo(b []byte, addr string) (time.Time, error) {
	return n.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (n *swimNode) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("membership: sending to %q: %w", a.Addr, err)
	}
	n.inbox.inspectSent(b, a.Name)
	if n.ctx.Err() != nil {
		return time.Time{}, net.ErrClosed // not a *net.OpError, which memberlist would blame on the peer
	}
	return n.transport.sendPacket(b, to)
}

func (n *swimNode) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return n.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (n *swimNode) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	c, err := n.transport.dialStream(n.ctx, a.Name, a.Addr, packet.KindGossip, false, timeout)
	if err != nil {
		return nil, err
	}
	return n.transport.screenStream(c), nil
}

func (n *swimNode) PacketCh() <-chan *memberlist.Packet { return n.packets }
func (n *swimNode) StreamCh() <-chan net.Conn           { return n.streams }
func (n *swimNode) Shutdown() error                     { return nil } // the sockets are the transport's

var _ memberlist.NodeAwareTransport = (*swimNode)(nil)

// swimProtocol is a *memberlist.Memberlist, and broadcastQueue a *memberlist.TransmitLimitedQueue. As interfaces they
// keep the generic types in those from being compiled again by each importer of this package.
type (
	swimProtocol interface {
		Join(existing []string) (int, error)
		UpdateNode(timeout time.Duration) error
		GetHealthScore() int
		Leave(timeout time.Duration) error
		Shutdown() error
	}
	broadcastQueue interface {
		QueueBroadcast(b memberlist.Broadcast)
		GetBroadcasts(overhead, limit int) [][]byte
		NumQueued() int
		Reset()
	}
)
