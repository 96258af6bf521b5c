// This program serves a DNS zone, and changes a record while a client resolves it.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/dns"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "corp.test."})
	if err != nil {
		return err
	}

	if err := zone.Set("api", dns.Record{Type: "A", Data: "10.0.0.7"}); err != nil {
		return fmt.Errorf("adding the record: %w", err)
	}

	// Until Sync says that the zone is complete, unknown names get SERVFAIL instead of NXDOMAIN.
	if err := zone.Sync(0); err != nil {
		return err
	}

	server, err := dns.Open(dns.Config{
		Listen: []string{"127.0.0.1:0"}, // in production, the machine's address and port 53
		Routes: map[string]dns.Source{"corp.test.": zone},
	})
	if err != nil {
		return fmt.Errorf("opening the server: %w", err)
	}
	defer server.Close()

	if err := printAddrs(ctx, server, "api.corp.test."); err != nil {
		return err
	}

	// The next query sees the change.
	if err := zone.Set("api", dns.Record{Type: "A", Data: "10.0.0.8"}); err != nil {
		return fmt.Errorf("changing the record: %w", err)
	}

	if err := printAddrs(ctx, server, "api.corp.test."); err != nil {
		return err
	}

	return server.Shutdown(ctx)
}

// printAddrs resolves a name with Go's own resolver, which it points at the server.
func printAddrs(ctx context.Context, server *dns.Server, name string) error {
	resolver := net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, server.Addrs()[0].String())
		},
	}

	addrs, err := resolver.LookupHost(ctx, name)
	if err != nil {
		return err
	}
	fmt.Println(name, "is", addrs)

	return nil
}
