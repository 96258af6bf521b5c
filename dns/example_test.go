package dns_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	mdns "github.com/miekg/dns"
)

// A zone that follows services, queried over a real socket.
func Example() {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local."})
	if err != nil {
		log.Fatal(err)
	}
	srv, err := dns.Open(dns.Config{Routes: map[string]dns.Source{"cluster.local.": zone}})
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	services := clusterparts.Of(clusterparts.Service.Key,
		clusterparts.Service{Namespace: "shop", Name: "web", VIPs: []netip.Addr{netip.MustParseAddr("10.96.0.1")}})
	ctx, cancel := context.WithCancel(context.Background())
	followed := make(chan error)
	go func() { followed <- zone.Follow(ctx, services) }()
	if err := zone.WaitRevision(ctx, 0); err != nil { // the zone is synced
		log.Fatal(err)
	}

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, srv.Addr().String())
	}}
	fmt.Println(resolver.LookupHost(ctx, "web.shop.svc.cluster.local."))
	cancel()
	fmt.Println(<-followed)
	// Output:
	// [10.96.0.1] <nil>
	// <nil>
}

// DNS over HTTPS (RFC 8484): an HTTP handler passes requests to the server.
func ExampleServer_Resolve() {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "corp.test."})
	if err != nil {
		log.Fatal(err)
	}

	if err := zone.Set("api", dns.Record{Type: "A", Data: "10.0.0.7"}); err != nil {
		log.Fatal(err)
	}

	srv, err := dns.Open(dns.Config{Routes: map[string]dns.Source{"corp.test.": zone}})
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, err := netip.ParseAddrPort(r.RemoteAddr)
		request, err2 := io.ReadAll(io.LimitReader(r.Body, 65535))
		reply, err3 := srv.Resolve(r.Context(), client, request)
		if errors.Join(err, err2, err3) != nil {
			http.Error(w, "no DNS request", http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", "application/dns-message")
		w.Write(reply)
	}))
	defer web.Close()

	request, err := new(mdns.Msg).SetQuestion("api.corp.test.", mdns.TypeA).Pack()
	if err != nil {
		log.Fatal(err)
	}

	resp, err := web.Client().Post(web.URL, "application/dns-message", bytes.NewReader(request))
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()

	reply, err := io.ReadAll(resp.Body)
	var m mdns.Msg
	fmt.Println(err, m.Unpack(reply), m.Answer[0].(*mdns.A).A)
	// Output: <nil> <nil> 10.0.0.7
}

// Forwarding to an upstream resolver, which here is another Server.
func ExampleForwarder() {
	corp, err := dns.NewZone(dns.ZoneConfig{Origin: "corp.test."})
	if err != nil {
		log.Fatal(err)
	}

	if err := corp.Set("api", dns.Record{Type: "A", Data: "10.0.0.7"}); err != nil {
		log.Fatal(err)
	}

	upstream, err := dns.Open(dns.Config{Routes: map[string]dns.Source{"corp.test.": corp}})
	if err != nil {
		log.Fatal(err)
	}
	defer upstream.Close()

	forwarder, err := dns.NewForwarder(dns.ForwardConfig{Upstreams: upstream.Addrs()})
	if err != nil {
		log.Fatal(err)
	}
	defer forwarder.Close()

	srv, err := dns.Open(dns.Config{
		Routes:    map[string]dns.Source{".": forwarder},
		Recursion: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, srv.Addr().String())
	}}

	for range 2 {
		fmt.Println(resolver.LookupNetIP(context.Background(), "ip4", "api.corp.test."))
	}

	fmt.Println(forwarder.Stats().Hits > 0)
	// Output:
	// [10.0.0.7] <nil>
	// [10.0.0.7] <nil>
	// true
}

// Static records need no services.
func ExampleZone_Set() {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "corp.test."})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(zone.Set("api", dns.Record{Type: "A", Data: "10.0.0.7"}, dns.Record{Type: "TXT", Data: `"blue"`}))
	fmt.Println(zone.Set("api", dns.Record{Type: "A", Data: "10.0.0.700"}) != nil)
	fmt.Println(zone.Sync(0), zone.Stats().Static) // other names do not exist
	// Output:
	// <nil>
	// true
	// <nil> 1
}

// A zone that also follows pods gives each pod a name derived from its address.
func ExampleZone_SetPod() {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local.", Pods: dns.PodsVerified})
	if err != nil {
		log.Fatal(err)
	}
	services := clusterparts.Of(clusterparts.Service.Key,
		clusterparts.Service{Namespace: "shop", Name: "web", VIPs: []netip.Addr{netip.MustParseAddr("10.96.0.1")}})
	pods := clusterparts.Of(clusterparts.Pod.Key,
		clusterparts.Pod{Namespace: "shop", Name: "web-1", Addrs: []netip.Addr{netip.MustParseAddr("10.244.0.7")}})

	ctx, cancel := context.WithCancel(context.Background())
	followed := make(chan error)
	go func() {
		followed <- clusterparts.Follow(ctx, zone.Sync,
			clusterparts.In(services, zone.SetService, zone.DeleteService),
			clusterparts.In(pods, zone.SetPod, zone.DeletePod))
	}()

	if err := zone.WaitRevision(ctx, 0); err != nil {
		log.Fatal(err)
	}

	fmt.Println(zone.Stats().Services, zone.Stats().Pods) // 10-244-0-7.shop.pod.cluster.local. exists
	cancel()
	fmt.Println(<-followed)
	// Output:
	// 1 1
	// <nil>
}
