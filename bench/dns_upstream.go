package main

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/dns"
)

// dnsUpstream starts a server that answers for every name below "test.".
func dnsUpstream() (*dns.Server, error) {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "test."})
	if err != nil {
		return nil, err
	}
	if err := zone.Set("*", dns.Record{Type: "A", TTL: time.Hour, Data: "192.0.2.1"}); err != nil {
		return nil, err
	}
	return dns.Open(dns.Config{Routes: map[string]dns.Source{"test.": zone}})
}

// warmDNSCache queries each name once, a few at a time, to fill the server's cache.
func warmDNSCache(ctx context.Context, addr netip.AddrPort, requests [][]byte) error {
	var wg sync.WaitGroup
	errs := make(chan error, dnsSockets)
	for part := range slices.Chunk(requests, (len(requests)+dnsSockets-1)/dnsSockets) {
		wg.Go(func() { errs <- warmDNSCacheBatch(ctx, addr, part) })
	}

	wg.Wait()
	close(errs)

	var all error
	for err := range errs {
		all = errors.Join(all, err)
	}

	return all
}

func warmDNSCacheBatch(ctx context.Context, addr netip.AddrPort, requests [][]byte) error {
	conn, err := new(net.Dialer).DialContext(ctx, "udp", addr.String())
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // all is read

	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return err
	}

	reply := make([]byte, 512)
	for window := range slices.Chunk(requests, dnsWindow) {
		for _, request := range window {
			if _, err := conn.Write(request); err != nil {
				return err
			}
		}

		for range window {
			if _, err := conn.Read(reply); err != nil {
				return err
			}
		}
	}

	return nil
}
