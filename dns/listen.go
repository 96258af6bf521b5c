package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/udpbatch"
)

// listenUDPAndTCP opens address for UDP and TCP. For port 0 it looks for one that is free for both.
func (s *Server) listenUDPAndTCP(cfg *Config, address string) error {
	ctx := context.Background()
	var system net.ListenConfig
	if cfg.FreeBind {
		system.Control = udpbatch.FreeBind
	}

	listen := system.Listen
	if cfg.Network != nil {
		listen = cfg.Network.Listen
	}

	tries := 20
	family := familySuffix(address, cfg.Listen)
	for try := 1; ; try++ {
		l, err := listen(ctx, "tcp"+family, address)
		if err != nil {
			return err
		}

		ap, err := netip.ParseAddrPort(l.Addr().String())
		if err != nil {
			return errors.Join(err, l.Close())
		}

		sockets, err := s.listenUDP(ctx, cfg.Network, system, "udp"+family, ap.String())
		if err == nil {
			s.listeners = append(s.listeners, l)
			s.sockets = append(s.sockets, sockets...)
			s.addrs = append(s.addrs, ap)
			return nil
		}

		l.Close()
		if platform.IsAddrInUse(err) {
			tries = platform.FreePortTries
		}
		if !strings.HasSuffix(address, ":0") || try == tries {
			return err
		}
	}
}

// familySuffix returns "4" or "6" for a wildcard address whose twin of the other family is listed too, and otherwise
// "". Alone, each of the two takes both families.
func familySuffix(address string, all []string) string {
	own, err := netip.ParseAddrPort(address)
	if err != nil || !own.Addr().IsUnspecified() || own.Port() == 0 {
		return ""
	}

	isTwin := func(other string) bool {
		ap, _ := netip.ParseAddrPort(other)
		return ap.Addr().IsUnspecified() && ap.Addr() != own.Addr() && ap.Port() == own.Port()
	}

	switch {
	case !slices.ContainsFunc(all, isTwin):
		return ""
	case own.Addr().Is4():
		return "4"
	}
	return "6"
}

// listenError is Open's error for an address that cannot be opened.
func listenError(address string, err error) error {
	if !platform.IsAddrInUse(err) {
		return fmt.Errorf("dns: listening on %s: %w", address, err)
	}

	advice := ""
	host, port, _ := net.SplitHostPort(address)
	if port == "53" && (host == "" || net.ParseIP(host).IsUnspecified()) {
		advice = " (a wildcard needs port 53 of every address, and systemd-resolved or dnsmasq may have one, " +
			"such as 127.0.0.53: listen on single addresses instead)"
	}

	return fmt.Errorf("dns: listening on %s: %w: %w%s", address, ErrAddrInUse, err, advice)
}
