package proxy

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Stats holds the state of a Proxy, and its counters since Open.
type Stats struct {
	Mode      Mode
	Services  int // accepted, with or without a VIP
	Fronts    int // frontends: combinations of address, port and protocol
	Endpoints int // targets of all frontends
	Synced    bool
	Revision  uint64 // the last that Follow has applied, or 0

	Unserved  int     // services with a setting that is not served; see Limits in the package comment
	Refused   uint64  // rejections of a service or of one of its addresses
	Changes   uint64  // applied to the data plane
	Repairs   uint64  // times that changes by other programs to the kernel's table were repaired
	Slots     int     // NFTables: elements that hold endpoints
	Moduli    int     // NFTables: distinct total weights in use, each of which is a chain
	Imbalance float64 // NFTables: worst |share/ideal - 1| over all endpoints; 0 up to a total weight of 4,096
	// FlowsDeleted counts the stale conntrack entries that the NFTables mode has deleted: UDP flows, and unanswered
	// flows of TCP and SCTP.
	FlowsDeleted uint64
	Forgotten    uint64 // NFTables: connections that found the affinity map full, as of the last check or Counters
	Connections  int    // Userspace: open
	Accepted     uint64 // Userspace
	Denied       uint64 // Userspace: rejected by Admit or SourceRanges
	Failed       uint64 // Userspace: reached no endpoint, or the client disconnected first
	Retried      uint64 // Userspace: endpoints that did not answer, after which another was tried
	// Dropped counts the UDP packets that the Userspace mode has dropped, because they came from outside SourceRanges,
	// were still queued when their session ended, or exceeded a limit: 1,024 sessions per frontend, or 128 KiB queued
	// per session.
	Dropped uint64
	Missing int // Userspace: frontends without a listener, which are being retried; Problems says why

	Withheld     int // NFTables: services with a VIP that is not served while it is a local address
	HostProblems int // NFTables: settings of the host that keep traffic from its endpoints, as of the last check
	// HostWarnings has a line for each of the HostProblems. A line starts with the name of the setting, such as
	// "net.ipv4.ip_forward: ".
	HostWarnings string `prom:"-"`
}

// Counter counts the connections to one address and port of a service.
type Counter struct {
	Service  string // namespace/name
	Port     string // the service port's name
	Protocol clusterparts.Protocol
	Addr     netip.AddrPort
	// Connections counts the connections (for UDP, flows) that clients have started, including rejected connections. In
	// NFTables mode the kernel counts, so the numbers survive a restart that adopts the table.
	Connections uint64
}

// Drift is a difference between the desired and the actual state of the data plane.
type Drift struct {
	// What describes the difference in one line, such as "- slots 10.96.0.1 . tcp . 80 . 0 : 10.0.0.1 . 80". '-' marks
	// something extra, and '+' something missing.
	What string

	// Protocol and Addr identify the frontend that has no listener, in Userspace mode. Otherwise both fields are zero.
	Protocol clusterparts.Protocol
	Addr     netip.AddrPort
}

// Counters returns the counters of all frontends, sorted by address. The cost grows with the number of frontends, but
// the call does not block changes.
func (p *Proxy) Counters(ctx context.Context) ([]Counter, error) {
	_, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return nil, err
	}

	lists := p.table.frontendsByService()
	unlock()

	n, err := p.plane.readCounters(ctx)
	if err != nil {
		return nil, cmp.Or(context.Cause(p.ctx), fmt.Errorf("proxy: reading counters: %w", err))
	}

	var out []Counter
	for _, f := range sortFrontends(slices.Concat(lists...)) {
		if f.foreign {
			continue
		}
		if f.outside { // follows the main frontend of the same address
			out[len(out)-1].Connections += n[f.frontendKey]
			continue
		}
		out = append(out, Counter{f.service, f.port, f.proto, f.addr, n[f.frontendKey]})
	}

	return out, nil
}

// Verify compares the data plane with the desired state. Verify changes nothing, so it is safe to call on a system that
// may be broken. Changes wait until Verify returns. Apply, or the next check of Config.VerifyEvery, repairs the
// differences. Before the first Apply or Synced, rules that an earlier Proxy left count as drift.
func (p *Proxy) Verify(ctx context.Context) ([]Drift, error) {
	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()

	d, err := p.plane.findDrift(ctx, p.table.allFrontends())
	if err != nil {
		return nil, fmt.Errorf("proxy: verifying: %w", err)
	}

	return d, nil
}

// Stats returns a copy of the counters. The call is cheap.
func (p *Proxy) Stats() Stats {
	rev, synced := p.reached.Get()
	p.mu.Lock()
	s := p.stats
	s.Unserved = len(p.unserved)
	p.mu.Unlock()
	s.Mode, s.Revision, s.Synced = p.cfg.Mode, rev, synced
	p.plane.addStats(&s)
	return s
}

// Problem is a part of a service that the Proxy has accepted and does not serve.
type Problem struct {
	Service string // namespace/name
	Reason  string // one line

	// Protocol, Addr and Err are set if an address cannot be listened on; Err is the network's error. Otherwise the
	// three fields are zero.
	Protocol clusterparts.Protocol
	Addr     netip.AddrPort
	Err      error
}

// Problems lists the addresses that cannot be listened on, the withheld VIPs, and the fields that this Config does not
// serve, sorted by service. The call is cheap while there are no problems, and does not wait for changes.
func (p *Proxy) Problems() []Problem {
	all := p.plane.listProblems()
	p.mu.Lock()
	for key, withheld := range p.withheld {
		all = append(all, Problem{
			Service: key,
			Reason:  fmt.Sprintf("its VIP %v is an address of this machine", withheld[0].addr.Addr()),
		})
	}

	for key, fields := range p.unserved {
		all = append(all, Problem{Service: key, Reason: "the proxy is not set up for " + fields})
	}
	p.mu.Unlock()

	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Reason, b.Reason))
	})

	return all
}

func (p *Proxy) updateStats(f func(*Stats)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.stats)
}

// publishSizes copies the sizes of the service table into p.stats.
func (p *Proxy) publishSizes() {
	p.updateStats(func(s *Stats) {
		s.Services = len(p.table.services)
		s.Fronts = len(p.table.claims.owners) - p.table.foreign
		s.Endpoints = p.table.endpoints
	})
}
