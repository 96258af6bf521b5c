package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/udpbatch"
	mdns "github.com/miekg/dns"
)

const (
	dnsServices = 10_000
	dnsSockets  = 4  // client sockets
	dnsWindow   = 32 // queries in flight per socket
	dnsTurns    = 8  // of each server in a round
	dnsTurn     = 100 * time.Millisecond
)

// dnsKinds are the query workloads: the number of names, their format (with service and namespace), and the expected
// start of the response.
var dnsKinds = []struct {
	name, form     string
	names          int
	qtype          uint16
	rcode, answers byte
	length         int
	most           float64  // limit, as a multiple of the cost of the sockets alone
	servers        []string // ours first
}{
	{"A of 10,000 services", "s%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeA, mdns.RcodeSuccess, 1, 63, 1.25, ofServices},
	{"AAAA of 10,000 services", "s%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeAAAA, mdns.RcodeSuccess, 1, 75, 1.25, ofServices},
	{"SRV of 10,000 services", "_http._tcp.s%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeSRV, mdns.RcodeSuccess, 1, 151, 1.25, ofServices},
	{"NXDOMAIN of 10,000 services", "n%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeA, mdns.RcodeNameError, 0, 101, 1.25, ofServices},
	{"cached upstream answers, 100 k distinct names", "w%d.n%d.test.", 100_000, mdns.TypeA, mdns.RcodeSuccess, 1, 67, 2, []string{"cache", "raw", "coredns"}},
	{"A of 10,000 static records", "s%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeA, mdns.RcodeSuccess, 1, 63, 0, []string{"static", "ours"}},
	{"AAAA of 10,000 static records", "s%d.ns%d.svc.cluster.local.", dnsServices, mdns.TypeAAAA, mdns.RcodeSuccess, 1, 75, 0, []string{"static", "ours"}},
}

var ofServices = []string{"ours", "raw", "miekg", "knot", "coredns"}

// dnsRows compare the CPU time per query of saturated single-core servers.
func dnsRows() []row {
	var all []row
	for i, kind := range dnsKinds {
		r := sharedRounds[map[string]float64]{measure: func(ctx context.Context) (map[string]float64, error) {
			return dnsRound(ctx, i)
		}}

		work := kind.name + ", with access list and rate limit: processor time a question"
		beside := func(peer, name string, most float64) {
			if !slices.Contains(kind.servers, peer) {
				return
			}

			round := r.both(func(cpu map[string]float64) (float64, float64) { return cpu[kind.servers[0]], cpu[peer] })
			all = append(all, row{area: "dns", work: work, unit: "µs", peer: name, target: ratioAtMost(most),
				both: func(ctx context.Context) (ours, theirs float64, err error) {
					ours, theirs, err = round(ctx)
					if err == nil && theirs == 0 {
						err = errNoPeer
					}
					return ours, theirs, err
				}})
		}

		beside("raw", "the same socket loop with a constant answer", kind.most)
		beside("miekg", "miekg/dns server 1.1.73", 0.5)
		beside("knot", "Knot DNS 3.2", 1)

		switch kind.servers[0] {
		case "cache":
			beside("coredns", "CoreDNS 1.15.0, forward and cache", 0.5)
		case "static":
			beside("ours", "ours, with services of the same names", 1.1)
		default:
			beside("coredns", "CoreDNS 1.15.0, kubernetes", 1/4.5)
		}
	}

	allocations := row{
		area:   "dns",
		work:   dnsKinds[0].name + ": allocations a question",
		unit:   "allocations",
		peer:   "miekg/dns server 1.1.73",
		target: figureAtMost(0.01), // none; the runtime makes some by itself
		both:   dnsAllocations,
	}

	return append(all, allocations, zoneHeapRow)
}

func dnsAllocations(ctx context.Context) (ours, theirs float64, err error) {
	path, err := buildProgram(ctx, "./embedded/names")
	if err != nil {
		return 0, 0, err
	}

	requests, err := dnsRequests(0)
	if err != nil {
		return 0, 0, err
	}

	for name, n := range map[string]*float64{"ours-allocations": &ours, "miekg-allocations": &theirs} {
		s, err := startDNS(ctx, path, name, "", 0)
		if err != nil {
			return 0, 0, err
		}

		for range 2 { // the first run warms up the server
			*n, err = s.measureQueryCost(ctx, requests, func(reply []byte) bool { return reply[7] == 1 })
			if err != nil {
				return 0, 0, errors.Join(err, s.close())
			}
		}

		if err := s.close(); err != nil {
			return 0, 0, err
		}
	}

	return ours, theirs, nil
}

// dnsRound measures each server in turn. Workloads that Knot does not serve get no figure for it.
func dnsRound(ctx context.Context, kind int) (cpu map[string]float64, err error) {
	path, err := buildProgram(ctx, "./embedded/names")
	if err != nil {
		return nil, err
	}

	requests, err := dnsRequests(kind)
	if err != nil {
		return nil, err
	}

	u, err := dnsUpstream()
	if err != nil {
		return nil, err
	}
	defer u.Close() //nolint:errcheck // usually closed already

	upstream := ""
	if dnsKinds[kind].servers[0] == "cache" {
		upstream = u.Addrs()[0].String()
	}

	servers, cpu := map[string]*dnsServer{}, map[string]float64{}
	for _, name := range dnsKinds[kind].servers {
		s, err := startDNS(ctx, path, name, upstream, dnsKinds[kind].length)
		if errors.Is(err, errUnjudged) {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		defer func() { err = errors.Join(err, s.close()) }()

		servers[name] = s
		if upstream != "" && name != "raw" {
			if err := warmDNSCache(ctx, s.addr, requests); err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
	}

	if upstream != "" { // from here on, answers come from the cache
		if err := u.Close(); err != nil {
			return nil, err
		}
	}

	for range dnsTurns {
		for name, s := range servers {
			took, err := s.measureQueryCost(ctx, requests, func(reply []byte) bool {
				return name == "raw" || reply[3]&0xf == dnsKinds[kind].rcode && reply[7] == dnsKinds[kind].answers
			})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			cpu[name] += took / dnsTurns
		}
	}

	return cpu, ctx.Err()
}

func dnsRequests(kind int) ([][]byte, error) {
	var all [][]byte
	for i := range dnsKinds[kind].names {
		text, err := new(mdns.Msg).SetQuestion(fmt.Sprintf(dnsKinds[kind].form, i, i%100), dnsKinds[kind].qtype).Pack()
		if err != nil {
			return nil, err
		}
		all = append(all, text)
	}
	return all, nil
}

// dnsServer is a server under test, in a process of its own.
type dnsServer struct {
	addr  netip.AddrPort
	cpu   func() (float64, error) // microseconds of processor time so far, or allocations
	close func() error
}

// startDNS starts the server of a row. It forwards to upstream, if that is set.
func startDNS(ctx context.Context, path, name, upstream string, length int) (*dnsServer, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0") // for a port that is free, most likely for UDP too
	if err != nil {
		return nil, err
	}

	addr := l.Addr().(*net.TCPAddr).AddrPort()
	if err := l.Close(); err != nil {
		return nil, err
	}

	more := strconv.Itoa(length)
	switch name {
	case "knot":
		return startKnot(ctx, addr)
	case "coredns":
		return startCoreDNS(ctx, addr, upstream)
	case "cache":
		more = upstream
	}

	t, err := startWorker(ctx, path, name, addr.String(), more)
	if err != nil {
		return nil, err
	}

	return &dnsServer{addr: addr, cpu: t.runTurn, close: t.close}, nil
}

// measureQueryCost sends queries for one turn and returns the server's cost per response: microseconds of CPU time, or
// allocations.
func (s *dnsServer) measureQueryCost(
	ctx context.Context, requests [][]byte, right func(reply []byte) bool,
) (float64, error) {
	before, err := s.cpu()
	if err != nil {
		return 0, err
	}

	var wg sync.WaitGroup
	answers, errs := make([]int, dnsSockets), make([]error, dnsSockets)
	for i := range dnsSockets {
		wg.Go(func() { answers[i], errs[i] = sendQueries(ctx, s.addr, requests, i*len(requests)/dnsSockets, right) })
	}

	wg.Wait()
	after, err := s.cpu()
	if err := errors.Join(append(errs, err)...); err != nil {
		return 0, err
	}

	total := 0
	for _, n := range answers {
		total += n
	}

	if total == 0 {
		return 0, errors.New("no answers")
	}

	return (after - before) / float64(total), nil
}

// sendQueries keeps a window of queries in flight for one turn: each response triggers the next query.
func sendQueries(
	ctx context.Context, addr netip.AddrPort, requests [][]byte, next int, right func([]byte) bool,
) (answers int, err error) {
	sockets, err := udpbatch.Listen(ctx, "127.0.0.1:0", 1, 0)
	if err != nil {
		return 0, err
	}

	s := sockets[0]
	defer s.Close() //nolint:errcheck // best-effort cleanup

	conn, ok := s.(interface {
		WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
		SetReadDeadline(time.Time) error
	})
	if !ok {
		return 0, fmt.Errorf("%w: no batches here", errUnjudged)
	}

	until := time.Now().Add(dnsTurn)
	if err := conn.SetReadDeadline(until.Add(time.Second)); err != nil { // the server may have to wake up
		return 0, err
	}

	request := func() []byte {
		next = (next + 1) % len(requests)
		return requests[next]
	}

	for range dnsWindow {
		if _, err := conn.WriteToUDPAddrPort(request(), addr); err != nil {
			return 0, err
		}
	}

	for answers == 0 || time.Now().Before(until) {
		messages, err := s.Read()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		} else if err != nil {
			return 0, err
		}

		for i := range messages {
			if reply := messages[i].Data; len(reply) < 12 || !right(reply) {
				return 0, fmt.Errorf("wrong answer %x", reply)
			}
			messages[i].Reply = request()
		}

		answers += len(messages)
		s.Write()
	}

	return answers, nil
}
