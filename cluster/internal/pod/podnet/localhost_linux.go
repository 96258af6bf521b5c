package podnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	// maxRelayed bounds the connections of one relay, which take the node's file descriptors.
	maxRelayed = 1024
	// relayPatience is the time for a server to accept, and to finish after its client has.
	relayPatience = 10 * time.Second
)

// localhostRelay passes the gateways' connections to one port of a pod's address on to that port of its localhost.
//
// A rule in the pod's namespace diverts to the relay only what no socket of the pod would take. The rule does nothing
// once the relay's socket is gone, however the node's process has ended.
type localhostRelay struct {
	ns       *netns.NS
	port     netip.AddrPort
	gateways []netip.Addr // that the rule has
	listener *net.TCPListener
	stop     context.CancelFunc
	serving  sync.WaitGroup
}

func openLocalhostRelay(ns *netns.NS, port netip.AddrPort) (*localhostRelay, error) {
	// The pod does not have this address, so only the rule leads to the listener.
	hidden := netip.AddrPortFrom(ResolverAddr(port.Addr()), 0)
	config := net.ListenConfig{Control: makeTransparent}
	config.SetMultipathTCP(false)

	var listener net.Listener
	err := ns.Do(func() (err error) {
		listener, err = config.Listen(context.Background(), "tcp", hidden.String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("opening the relay: %w", err)
	}

	ctx, stop := context.WithCancel(context.Background())
	r := &localhostRelay{ns: ns, port: port, listener: listener.(*net.TCPListener), stop: stop}
	r.serving.Go(func() { r.acceptClients(ctx) })
	return r, nil
}

// makeTransparent sets the option of IPv4, which holds for a socket of IPv6 too.
func makeTransparent(_, _ string, socket syscall.RawConn) error {
	var optionErr error
	err := socket.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1)
	})
	return errors.Join(err, optionErr)
}

func (r *localhostRelay) close() {
	r.stop()
	r.listener.Close()
	r.serving.Wait()

	// The namespace may be gone, and a rule that stays is harmless.
	_ = r.withTable(func(c *nft.Conn) error { return c.DeleteTable(context.Background()) })
}

func (r *localhostRelay) tableName() string {
	return fmt.Sprintf("clusterparts-localhost%s-%d", nft.FamilyOf(r.port.Addr()).Suffix, r.port.Port())
}

func (r *localhostRelay) withTable(change func(*nft.Conn) error) error {
	return r.ns.Do(func() error {
		c, err := nft.Open(nft.Config{Table: r.tableName()})
		if err != nil {
			return err
		}
		defer c.Close()

		return change(c)
	})
}

func (r *localhostRelay) divertGateways(gateways []netip.Addr) error {
	listener := r.listener.Addr().(*net.TCPAddr).AddrPort()
	err := r.withTable(func(c *nft.Conn) error {
		_, err := c.Sync(context.Background(), r.planDiversion(gateways, listener))
		return err
	})
	if err != nil {
		return fmt.Errorf("writing the relay's rules: %w", err)
	}

	r.gateways = gateways
	return nil
}

// tryDiversion has the kernel check a relay's rules, and changes nothing.
func (p *podNamespaces) tryDiversion() error {
	anywhere := netip.AddrPortFrom(ResolverAddr(p.nodeAddr), 1)
	r := localhostRelay{port: anywhere}
	return nft.TryPlan(p.machine.Path(), r.planDiversion(nil, anywhere))
}

func (r *localhostRelay) planDiversion(gateways []netip.Addr, listener netip.AddrPort) *nft.Plan {
	f := nft.FamilyOf(r.port.Addr())

	var addrs addrSet
	addrs.count(gateways, +1)
	sources := addrs.inFamily("gateways", f)

	fromGateway := slices.Concat(f.Match(), nft.MatchProto(nft.ProtoTCP), []nft.Expr{
		nft.DstPort(nft.R0), nft.Compare(nft.Eq, nft.R0, string(binary.BigEndian.AppendUint16(nil, r.port.Port()))),
		f.SrcAddr(nft.R0), nft.InSet(sources.Name, nft.R0),
	})
	leaveToPod := []nft.Expr{nft.SocketTransparent(nft.R0), nft.Compare(nft.Eq, nft.R0, "\x00"), nft.Accept}
	divert := []nft.Expr{
		nft.LoadData(nft.R0, string(listener.Addr().Unmap().AsSlice())),
		nft.LoadData(f.Words, string(binary.BigEndian.AppendUint16(nil, listener.Port()))),
		f.TProxy(nft.R0, f.Words),
	}

	return &nft.Plan{Table: r.tableName(), Sets: []nft.Set{sources}, Chains: []nft.Chain{{
		Name: "localhost", Type: nft.Filter, Hook: nft.Prerouting,
		Rules: []nft.Rule{
			{ID: "direct", Exprs: slices.Concat(fromGateway, leaveToPod)},
			{ID: "relayed", Exprs: slices.Concat(fromGateway, divert)},
		},
	}}}
}

func (r *localhostRelay) acceptClients(ctx context.Context) {
	var clients errgroup.Group
	clients.SetLimit(maxRelayed)

	for ctx.Err() == nil {
		client, err := r.listener.AcceptTCP()
		if err != nil { // the relay closes, or the process is out of descriptors
			retry.Sleep(ctx, 100*time.Millisecond)
			continue
		}

		serve := func() error {
			r.serveClient(ctx, client)
			return nil
		}

		// An earlier process may have left a rule for another port, which names this listener by chance.
		isForPort := client.LocalAddr().(*net.TCPAddr).Port == int(r.port.Port())
		isServed := isForPort && clients.TryGo(serve)
		if !isServed {
			resetConn(client)
		}
	}

	_ = clients.Wait() // none fails
}

// resetConn leaves no socket in TIME_WAIT, which could keep the pod's server from binding the port.
func resetConn(c *net.TCPConn) {
	_ = c.SetLinger(0) // otherwise it is closed in order
	c.Close()
}

func (r *localhostRelay) serveClient(ctx context.Context, client *net.TCPConn) {
	server, err := r.dialLocalhost(ctx)
	if err != nil {
		resetConn(client)
		return
	}

	closeBoth := func() {
		client.Close()
		server.Close()
	}
	defer closeBoth()
	defer context.AfterFunc(ctx, closeBoth)()

	var answering sync.WaitGroup
	answering.Go(func() { relayBytes(client, server) })
	relayBytes(server, client)

	defer time.AfterFunc(relayPatience, closeBoth).Stop()
	answering.Wait()
}

// relayBytes passes a failure of the sender on as a reset, or the receiver would take a part for the whole.
func relayBytes(to, from *net.TCPConn) {
	if _, err := io.Copy(to, from); err != nil {
		resetConn(to)
		return
	}
	_ = to.CloseWrite() // the other direction notices a broken connection
}

func (r *localhostRelay) dialLocalhost(ctx context.Context) (*net.TCPConn, error) {
	ctx, cancel := context.WithTimeout(ctx, relayPatience)
	defer cancel()

	c, err := r.ns.DialContext(ctx, "tcp", fmt.Sprint("127.0.0.1:", r.port.Port()))
	if err != nil {
		c, err = r.ns.DialContext(ctx, "tcp", fmt.Sprint("[::1]:", r.port.Port()))
	}
	if err != nil {
		return nil, err
	}

	return c.(*net.TCPConn), nil
}
