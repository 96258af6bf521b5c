// Names is the single-core server of the dns rows: ours (authoritative or caching), miekg/dns's, or a loop that sends a
// constant response.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/udpbatch"
	mdns "github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

func main() {
	contender.Main(map[string]contender.Work{
		"ours":              serverWorkload(serveOurs, cpuMicros),
		"static":            serverWorkload(serveStatic, cpuMicros),
		"cache":             serveCache,
		"miekg":             serverWorkload(serveMiekg, cpuMicros),
		"raw":               serveConstant,
		"ours-allocations":  serverWorkload(serveOurs, allocations),
		"miekg-allocations": serverWorkload(serveMiekg, allocations),
	})
}

// serverWorkload serves on the address in its first argument. It prints its resource usage at startup and for each line
// of input.
func serverWorkload(serve func(address string) (stop func() error, err error), used func() int64) contender.Work {
	return func(_ context.Context, args []string) (f contender.Figures, err error) {
		runtime.GOMAXPROCS(1)
		stop, err := serve(args[0])
		if err != nil {
			return f, err
		}

		runtime.GC()
		fmt.Println(used())
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			fmt.Println(used())
		}

		return f, stop()
	}
}

// cpuMicros is processor time in microseconds.
func cpuMicros() int64 {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		panic(err)
	}
	return (u.Utime.Nano() + u.Stime.Nano()) / int64(time.Microsecond)
}

func allocations() int64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.Mallocs)
}

const services = 10_000

func service(i int) clusterparts.Service {
	return clusterparts.Service{
		Namespace: fmt.Sprint("ns", i%100),
		Name:      fmt.Sprint("s", i),
		Ports:     []clusterparts.ServicePort{{Name: "http", Port: 80}},
		VIPs: []netip.Addr{
			netip.AddrFrom4([4]byte{10, 96, byte(i >> 8), byte(i)}),
			netip.AddrFrom16([16]byte{0: 0xfd, 14: byte(i >> 8), 15: byte(i)}),
		},
	}
}

func serveOurs(address string) (func() error, error) {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local."})
	if err != nil {
		return nil, err
	}

	var all []clusterparts.Service
	for i := range services {
		all = append(all, service(i))
	}

	if err := zone.Apply(all); err != nil {
		return nil, err
	}

	return serveZone(address, zone)
}

// serveStatic serves the names and addresses of the services as static records.
func serveStatic(address string) (func() error, error) {
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local."})
	if err != nil {
		return nil, err
	}

	for i := range services {
		s := service(i)
		v4, v6 := dns.Record{Type: "A", Data: s.VIPs[0].String()}, dns.Record{Type: "AAAA", Data: s.VIPs[1].String()}
		if err := zone.Set(s.Name+"."+s.Namespace+".svc", v4, v6); err != nil {
			return nil, err
		}
	}

	if err := zone.Sync(0); err != nil {
		return nil, err
	}

	return serveZone(address, zone)
}

// serveZone serves with access control, rate limits and statistics enabled.
func serveZone(address string, zone *dns.Zone) (func() error, error) {
	srv, err := dns.Open(dns.Config{
		Listen: []string{address}, Routes: map[string]dns.Source{"cluster.local.": zone}, RateLimit: 1_000_000,
		Clients: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8")},
	})
	if err != nil {
		return nil, err
	}

	return srv.Close, nil
}

// serveCache forwards to the upstream that is its second argument.
func serveCache(ctx context.Context, args []string) (contender.Figures, error) {
	upstream, err := netip.ParseAddrPort(args[1])
	if err != nil {
		return contender.Figures{}, err
	}

	return serverWorkload(func(address string) (func() error, error) {
		forwarder, err := dns.NewForwarder(dns.ForwardConfig{Upstreams: []netip.AddrPort{upstream}})
		if err != nil {
			return nil, err
		}

		local := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8")}
		srv, err := dns.Open(dns.Config{
			Listen:    []string{address},
			Routes:    map[string]dns.Source{".": forwarder},
			RateLimit: 1_000_000,
			Clients:   local,
			Recursion: local,
		})
		if err != nil {
			return nil, errors.Join(err, forwarder.Close())
		}

		return func() error { return errors.Join(srv.Close(), forwarder.Close()) }, nil
	}, cpuMicros)(ctx, args)
}

// serveMiekg serves the same names with miekg/dns's server, used as documented.
func serveMiekg(address string) (func() error, error) {
	table := map[string][]mdns.RR{}
	header := func(name string, rtype uint16) mdns.RR_Header {
		return mdns.RR_Header{Name: name, Rrtype: rtype, Class: mdns.ClassINET, Ttl: 5}
	}

	for i := range services {
		s := service(i)
		name := s.Name + "." + s.Namespace + ".svc.cluster.local."
		port := "_http._tcp." + name
		table[name] = []mdns.RR{
			&mdns.A{Hdr: header(name, mdns.TypeA), A: s.VIPs[0].AsSlice()},
			&mdns.AAAA{Hdr: header(name, mdns.TypeAAAA), AAAA: s.VIPs[1].AsSlice()},
		}
		table[port] = []mdns.RR{&mdns.SRV{Hdr: header(port, mdns.TypeSRV), Weight: 100, Port: 80, Target: name}}
	}

	soa := &mdns.SOA{
		Hdr:    header("cluster.local.", mdns.TypeSOA),
		Ns:     "ns.dns.cluster.local.",
		Mbox:   "hostmaster.cluster.local.",
		Minttl: 5,
	}

	pc, err := net.ListenPacket("udp", address)
	if err != nil {
		return nil, err
	}

	started, served := make(chan struct{}), make(chan error, 1)
	srv := &mdns.Server{
		PacketConn:        pc,
		NotifyStartedFunc: func() { close(started) },
		Handler: mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
			m := new(mdns.Msg).SetReply(q)
			m.Authoritative = true
			records, ok := table[q.Question[0].Name]
			for _, rr := range records {
				if rr.Header().Rrtype == q.Question[0].Qtype {
					m.Answer = append(m.Answer, rr)
				}
				if srv, ok := rr.(*mdns.SRV); ok {
					m.Extra = append(m.Extra, table[srv.Target]...)
				}
			}

			if !ok {
				m.Rcode, m.Ns = mdns.RcodeNameError, []mdns.RR{soa}
			}

			w.WriteMsg(m) //nolint:errcheck // the client counts what arrives
		}),
	}

	go func() { served <- srv.ActivateAndServe() }()
	select {
	case <-started:
		return func() error { return errors.Join(srv.Shutdown(), <-served) }, nil
	case err := <-served:
		return nil, errors.Join(err, pc.Close())
	}
}

// serveConstant measures the cost of the sockets alone: our read loop with a constant response, whose length is the
// second argument.
func serveConstant(ctx context.Context, args []string) (contender.Figures, error) {
	length, err := strconv.Atoi(args[1])
	if err != nil {
		return contender.Figures{}, err
	}

	return serverWorkload(func(address string) (func() error, error) {
		sockets, err := udpbatch.Listen(ctx, address, 1, 0)
		if err != nil {
			return nil, err
		}

		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for answer := make([]byte, length); ; {
				messages, err := sockets[0].Read()
				if err != nil {
					return
				}
				for i := range messages {
					messages[i].Reply = answer
				}
				sockets[0].Write()
			}
		}()

		return func() error {
			err := sockets[0].Close()
			<-ended
			return err
		}, nil
	}, cpuMicros)(ctx, args)
}
