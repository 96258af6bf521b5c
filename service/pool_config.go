package service

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Range is a range of addresses that is in use outside a pool.
type Range struct {
	Name   string // for error messages: "route on eth0", "pod network"
	Prefix netip.Prefix
}

// PoolConfig configures a Pool. At least one of Prefixes, Ranges, Retired, RetiredRanges and Ports is required.
type PoolConfig struct {
	// Prefixes are the ranges, tried in order. The ranges must not overlap.
	Prefixes []netip.Prefix

	// Retired are ranges that Take and TakePrefix no longer allocate from. Existing claims stay valid, and explicit
	// requests still succeed, as a restart needs. To retire a range, create a new pool that lists it here and Restore
	// the Snapshot of the old pool. Default: none.
	Retired []netip.Prefix

	// Ranges are like Prefixes, but begin and end at any address, such as the part of a LAN that DHCP leaves alone.
	// Ranges are tried after Prefixes, and exclude PrefixBits. Default: none.
	Ranges []AddrRange

	// RetiredRanges are to Ranges what Retired is to Prefixes. Default: none.
	RetiredRanges []AddrRange

	// PrefixBits makes the pool allocate prefixes of this length, such as the pod networks of nodes, instead of
	// addresses. The pool then has one length and one family, so two claims are either equal or disjoint. Default 0:
	// addresses.
	PrefixBits int

	// Ports are the first and the last port. Default: none.
	Ports [2]uint16

	// Reserve returns the size of the static band of a range of size addresses (or prefixes). The band is at the start
	// of the range, and Take uses the band last, so that the band stays free for TakeAddr. The default is KEP-3070's
	// rule: no band up to a size of 16, otherwise size/16, but at least 16 and at most 256.
	Reserve func(size uint64) uint64

	// ReservePorts is Reserve for ports. Default: no band up to a size of 16, otherwise size/32, but at least 16 and at
	// most 128.
	ReservePorts func(size uint64) uint64

	// Others lists the ranges that the pool must not overlap: host routes, other pools.
	Others []Range

	// Seed determines where Take starts to search, so that two pools over one store propose different addresses.
	// Default 0: a random seed.
	Seed uint64
}

// staticBandSize returns size/divisor, clamped to [16, limit], or 0 for a small range.
func staticBandSize(size, divisor, limit uint64) uint64 {
	if size <= 16 {
		return 0
	}
	return min(max(16, size/divisor), limit)
}

// NewPool returns an empty pool. The error joins a *clusterparts.FieldError or *OverlapError for each problem in cfg.
func NewPool(cfg PoolConfig) (*Pool, error) {
	var errs []error
	if cfg.Reserve == nil {
		cfg.Reserve = func(size uint64) uint64 { return staticBandSize(size, 16, 256) }
	}
	if cfg.ReservePorts == nil {
		cfg.ReservePorts = func(size uint64) uint64 { return staticBandSize(size, 32, 128) }
	}
	if cfg.Seed == 0 {
		cfg.Seed = rand.Uint64()
	}

	p := &Pool{rng: rand.New(rand.NewPCG(cfg.Seed, 0)), prefixBits: cfg.PrefixBits, addrs: map[netip.Addr]allocation{},
		owners: map[string]*owner{}, leaks: map[string]int{}}

	if len(cfg.Prefixes)+len(cfg.Retired)+len(cfg.Ranges)+len(cfg.RetiredRanges) == 0 && cfg.Ports == [2]uint16{} {
		errs = append(errs, poolConfigError("Prefixes", "a pool needs prefixes or ports"))
	}

	errs = append(errs,
		p.addPrefixes(&cfg, "Prefixes", cfg.Prefixes, false),
		p.addRanges(&cfg, "Ranges", cfg.Ranges, false),
		p.addPrefixes(&cfg, "Retired", cfg.Retired, true),
		p.addRanges(&cfg, "RetiredRanges", cfg.RetiredRanges, true))

	if first, last := cfg.Ports[0], cfg.Ports[1]; first != 0 || last != 0 {
		if first == 0 || last < first {
			errs = append(errs, poolConfigError("Ports",
				"must be two ports from 1 to 65535, the first not above the last"))
		} else {
			size := uint64(last-first) + 1
			p.ports = &portRange{first: first, size: size, static: min(cfg.ReservePorts(size), size),
				used: newBitmap(size), held: map[uint16]allocation{}}
		}
	}

	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	return p, nil
}

func poolConfigError(path, format string, args ...any) error {
	return &clusterparts.FieldError{Object: "service.PoolConfig", Path: path, Reason: fmt.Sprintf(format, args...)}
}

func (p *Pool) addPrefixes(cfg *PoolConfig, field string, prefixes []netip.Prefix, retired bool) error {
	var errs []error
	for i, pre := range prefixes {
		if err := cfg.checkPrefix(fmt.Sprintf("%s[%d]", field, i), pre); err != nil {
			errs = append(errs, err)
			continue
		}

		r := &addrRange{AddrRange: AddrRange{pre.Addr(), lastAddrOf(pre)}, prefix: pre, retired: retired}
		if cfg.PrefixBits != 0 {
			r.unitBits = pre.Addr().BitLen() - cfg.PrefixBits
		}
		errs = append(errs, p.addRange(cfg, r))
	}

	return errors.Join(errs...)
}

func (p *Pool) addRanges(cfg *PoolConfig, field string, ranges []AddrRange, retired bool) error {
	if len(ranges) > 0 && cfg.PrefixBits != 0 {
		return poolConfigError("PrefixBits", "must be 0 with %s", field)
	}

	var errs []error
	for i, r := range ranges {
		if err := r.check(); err != nil {
			errs = append(errs, poolConfigError(fmt.Sprintf("%s[%d]", field, i), "%v", err))
			continue
		}
		errs = append(errs, p.addRange(cfg, &addrRange{AddrRange: r, retired: retired}))
	}

	return errors.Join(errs...)
}

// addRange returns an *OverlapError for each range that r overlaps.
func (p *Pool) addRange(cfg *PoolConfig, r *addrRange) error {
	others := slices.Clone(cfg.Others)
	for _, earlier := range p.ranges {
		if !r.Last.Less(earlier.First) && !earlier.Last.Less(r.First) {
			for _, prefix := range earlier.prefixes() {
				others = append(others, Range{"the pool itself", prefix})
			}
		}
	}

	var errs []error
	own := r.prefixes()
	for _, other := range others {
		if i := slices.IndexFunc(own, other.Prefix.Overlaps); i >= 0 {
			errs = append(errs, &OverlapError{Prefix: own[i], With: other.Prefix, Name: other.Name})
		}
	}

	r.prepare(cfg.Reserve)
	p.ranges = append(p.ranges, r)
	return errors.Join(errs...)
}

func (cfg *PoolConfig) checkPrefix(path string, pre netip.Prefix) error {
	first := slices.Concat(cfg.Prefixes, cfg.Retired)[0]
	least, width := max(1, pre.Bits()), pre.Addr().BitLen()
	switch {
	case !pre.IsValid() || pre.Addr().Is4In6():
		return poolConfigError(path, "must be an IPv4 or IPv6 prefix")
	case pre != pre.Masked():
		return poolConfigError(path, "%s has host bits; %s has none", pre, pre.Masked())
	case cfg.PrefixBits != 0 && (cfg.PrefixBits < least || cfg.PrefixBits >= width):
		return poolConfigError("PrefixBits", "%d must be from %d to %d, for %s", cfg.PrefixBits, least, width-1, pre)
	case cfg.PrefixBits != 0 && width != first.Addr().BitLen():
		return poolConfigError(path, "%s is not of the family of %s: a pool of prefixes has one", pre, first)
	}

	return nil
}
