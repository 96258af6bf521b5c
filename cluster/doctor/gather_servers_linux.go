package doctor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/hints"
)

// serverPatience covers two lost packets.
const serverPatience = 5 * time.Second

// probeServer uses only the links of machine.
func probeServer(ctx context.Context, name string, n *node, machine *facts) server {
	s := server{name: name}
	s.addr, s.source, s.dialErr = findServer(ctx, name)
	if s.dialErr != nil {
		s.apiErr, s.mtuErr = s.dialErr, s.dialErr
		return s
	}

	s.dialErr = tryConnecting(ctx, s.addr)

	// Before the TLS handshake, whose large packets would hang on a narrow path.
	used, _ := machine.findLink(s.source)
	s.pathMTU, s.mtuErr = measurePath(ctx, s.addr.Addr(), used.mtu)
	if _, known, err := lookUpRoute(s.addr); err == nil {
		s.isNoted = known <= s.pathMTU
	}

	var named []netip.Addr
	named, s.apiErr = s.askAPI(ctx, n.APIPort)
	if s.dialErr == nil && !slices.Contains(named, s.addr.Addr()) {
		s.unreachable = findUnreachable(ctx, named, s.addr.Port(), n, machine)
	}

	return s
}

// findServer returns the first address of the server that the machine has a route to.
func findServer(ctx context.Context, name string) (addr netip.AddrPort, source netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, serverPatience)
	defer cancel()

	conn, err := new(net.Dialer).DialContext(ctx, "udp", name) // it sends nothing
	if err != nil {
		return addr, source, err
	}
	defer conn.Close()

	return addrOf(conn.RemoteAddr()), addrOf(conn.LocalAddr()).Addr(), nil
}

func addrOf(udp net.Addr) netip.AddrPort {
	addr := udp.(*net.UDPAddr).AddrPort()
	return netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port())
}

// lookUpRoute sends nothing. mtu is the least that the kernel knows of the path.
func lookUpRoute(to netip.AddrPort) (source netip.Addr, mtu int, err error) {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return source, 0, err
	}
	defer conn.Close()

	level, option := unix.IPPROTO_IP, unix.IP_MTU
	if to.Addr().Is6() {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}

	err = withDescriptor(conn, func(fd int) (err error) {
		mtu, err = unix.GetsockoptInt(fd, level, option)
		return err
	})

	return addrOf(conn.LocalAddr()).Addr(), mtu, err
}

func tryConnecting(ctx context.Context, addr netip.AddrPort) error {
	conn, err := (&net.Dialer{Timeout: serverPatience}).DialContext(ctx, "tcp", addr.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// askAPI notes the server's time and hints, and returns the addresses in its certificate.
func (s *server) askAPI(ctx context.Context, apiPort uint16) (named []netip.Addr, err error) {
	if apiPort == 0 {
		return nil, errors.New("the port of its API is unknown")
	}

	ctx, cancel := context.WithTimeout(ctx, 2*serverPatience)
	defer cancel()

	url := fmt.Sprintf("https://%v/livez?%s", netip.AddrPortFrom(s.addr.Addr().WithZone(""), apiPort), hints.Query)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}

	// A machine that has not joined does not know the CA. The request has no secret, and the answer is only shown.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	began := time.Now()

	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, fmt.Errorf("asking its API: %w", err)
	}
	defer response.Body.Close()

	s.hints = hints.Read(response.Header)

	said, err := http.ParseTime(response.Header.Get("Date"))
	if err != nil {
		return nil, errors.New("its API has not told the time")
	}

	// The header has whole seconds.
	took := time.Since(began)
	s.clockOffset = said.Add(time.Second / 2).Sub(began.Add(took / 2))
	s.clockPrecision = time.Second/2 + took/2

	for _, ip := range response.TLS.PeerCertificates[0].IPAddresses {
		addr, _ := netip.AddrFromSlice(ip)
		named = append(named, addr.Unmap())
	}

	return named, nil
}

// findUnreachable returns the addresses that a server may advertise, unless one of them leads to a server.
func findUnreachable(ctx context.Context, named []netip.Addr, port uint16, n *node, machine *facts) []netip.Addr {
	const most = 4
	named = slices.DeleteFunc(named, func(addr netip.Addr) bool {
		isService := slices.ContainsFunc(n.network.Services, func(p netip.Prefix) bool { return p.Contains(addr) })
		return isService || !addr.IsGlobalUnicast()
	})
	named = slices.Compact(named)

	for _, addr := range named[:min(len(named), most)] {
		_, isOwn := machine.findLink(addr) // as each machine of Vagrant has
		if !isOwn && tryConnecting(ctx, netip.AddrPortFrom(addr, port)) == nil {
			return nil
		}
	}

	return named
}
