package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

// addUpstream adds a resolver for a domain: [tcp://]ADDRESS[:PORT], tls://ADDRESS[:PORT][#NAME], or a file like
// resolv.conf.
func (opt *options) addUpstream(domain, upstream string) error {
	domain = strings.ToLower(strings.TrimSuffix(domain, ".")) + "."
	cfg, known := opt.forward[domain]

	address, overTCP := strings.CutPrefix(upstream, "tcp://")
	if known && overTCP != cfg.ForceTCP {
		return errors.New("either all upstreams of a domain begin with tcp://, or none")
	}
	cfg.ForceTCP = overTCP

	address, encrypted := strings.CutPrefix(address, "tls://")
	port, serverName := uint16(53), ""
	if encrypted {
		port = 853
		address, serverName, _ = strings.Cut(address, "#")
	}

	switch {
	case known && (encrypted != (cfg.TLS != nil) || encrypted && serverName != cfg.TLS.ServerName):
		return errors.New("the upstreams of a domain must all be plain, or all use TLS with the same name")
	case encrypted:
		cfg.TLS = &tls.Config{ServerName: serverName}
	}

	if err := addAddressOrFile(&cfg, address, port); err != nil {
		return err
	}

	opt.forward[domain] = cfg
	return nil
}

func addAddressOrFile(cfg *dns.ForwardConfig, address string, defaultPort uint16) error {
	ap, err := netip.ParseAddrPort(address)
	if a, notBare := netip.ParseAddr(address); notBare == nil {
		ap, err = netip.AddrPortFrom(a, defaultPort), nil
	}

	if err == nil {
		cfg.Upstreams = append(cfg.Upstreams, ap)
		return nil
	}

	if _, err := os.Stat(address); err != nil {
		return fmt.Errorf("neither an IP address with an optional port, nor a file: %w", err)
	}

	if cfg.ResolvConf != "" {
		return errors.New("a domain can have only one file of upstreams")
	}

	cfg.ResolvConf = address
	return nil
}

// addHost adds an address to a name that overrides the zone and the upstreams: NAME=ADDRESS.
func (opt *options) addHost(host string) error {
	name, address, _ := strings.Cut(host, "=")
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return fmt.Errorf("not NAME=ADDRESS: %w", err)
	}

	record := dns.Record{Type: "A", Data: address}
	if addr.Is6() {
		record.Type = "AAAA"
	}

	name = strings.ToLower(strings.TrimSuffix(name, "."))
	opt.hosts[name] = append(opt.hosts[name], record)
	return nil
}

// applyTLSFlags applies -tls-ca and -tls-servername to the upstreams that use TLS.
func (opt *options) applyTLSFlags(caFile, serverName string) error {
	var roots *x509.CertPool
	if caFile != "" {
		pem, err := cli.ReadText(caFile)
		if err != nil {
			return fmt.Errorf("-tls-ca: %w", err)
		}
		roots = x509.NewCertPool()
		if !roots.AppendCertsFromPEM(pem) {
			return fmt.Errorf("-tls-ca: %s has no PEM certificate", caFile)
		}
	}

	unused := caFile != "" || serverName != ""
	for _, cfg := range opt.forward {
		if cfg.TLS != nil {
			cfg.TLS.RootCAs, cfg.TLS.ServerName, unused = roots, cmp.Or(cfg.TLS.ServerName, serverName), false
		}
	}

	if unused {
		return errors.New("-tls-ca and -tls-servername need an upstream that begins with tls://")
	}

	return nil
}
