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

// PoolConfig configures a Pool. At least one of Prefixes, Retired and Ports is required.
type PoolConfig struct {
	// Prefixes are the ranges, tried in order. The ranges must not overlap.
	Prefixes []netip.Prefix

	// Retired are ranges that Take and TakePrefix no longer allocate from. Existing claims stay valid, and explicit
	// requests still succeed, as a restart needs. To retire a range, create a new pool that lists it here and Restore
	// the Snapshot of the old pool. Default: none.
	Retired []netip.Prefix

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

	ranges := slices.Concat(cfg.Prefixes, cfg.Retired)
	if len(ranges) == 0 && cfg.Ports == [2]uint16{} {
		errs = append(errs, poolConfigError("Prefixes", "a pool needs prefixes or ports"))
	}

	for i, pre := range ranges {
		if err := cfg.checkRange(ranges, i); err != nil {
			errs = append(errs, err)
			continue
		}

		unit := 0
		if cfg.PrefixBits != 0 {
			unit = pre.Addr().BitLen() - cfg.PrefixBits
		}

		r := newAddrRange(pre, unit, cfg.Reserve)
		r.retired = i >= len(cfg.Prefixes)
		p.ranges = append(p.ranges, r)
	}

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

// checkRange validates ranges[i], where ranges is Prefixes followed by Retired.
func (cfg *PoolConfig) checkRange(ranges []netip.Prefix, i int) error {
	path := fmt.Sprintf("Prefixes[%d]", i)
	if i >= len(cfg.Prefixes) {
		path = fmt.Sprintf("Retired[%d]", i-len(cfg.Prefixes))
	}

	pre, least := ranges[i], max(1, ranges[i].Bits())
	width := pre.Addr().BitLen()
	switch {
	case !pre.IsValid() || pre.Addr().Is4In6():
		return poolConfigError(path, "must be an IPv4 or IPv6 prefix")
	case pre != pre.Masked():
		return poolConfigError(path, "%s has host bits; %s has none", pre, pre.Masked())
	case cfg.PrefixBits != 0 && (cfg.PrefixBits < least || cfg.PrefixBits >= width):
		return poolConfigError("PrefixBits", "%d must be from %d to %d, for %s", cfg.PrefixBits, least, width-1, pre)
	case cfg.PrefixBits != 0 && width != ranges[0].Addr().BitLen():
		return poolConfigError(path, "%s is not of the family of %s: a pool of prefixes has one", pre, ranges[0])
	}

	var errs []error
	for _, o := range ranges[:i] {
		if o.IsValid() && o.Overlaps(pre) {
			errs = append(errs, &OverlapError{Prefix: pre, With: o, Name: "the pool itself"})
		}
	}

	for _, o := range cfg.Others {
		if o.Prefix.IsValid() && o.Prefix.Overlaps(pre) {
			errs = append(errs, &OverlapError{Prefix: pre, With: o.Prefix, Name: o.Name})
		}
	}

	return errors.Join(errs...)
}
