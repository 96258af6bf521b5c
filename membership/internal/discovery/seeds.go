// Package discovery finds addresses: those of seeds, those of peers saved before a restart, and the local one to
// advertise.
package discovery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

var errSeed = errors.New("neither host:port nor an SRV name (_service._proto.name)")

// CheckSeed validates the syntax of a seed.
func CheckSeed(seed string) error {
	if strings.HasPrefix(seed, "_") && !strings.Contains(seed, ":") {
		return nil
	}

	host, port, err := net.SplitHostPort(seed)
	if err != nil || host == "" {
		return errSeed
	}

	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return errSeed
	}

	return nil
}

// ResolveSeeds resolves all seeds concurrently. It returns the addresses of each, and an error for each that failed.
func ResolveSeeds(ctx context.Context, seeds []string) (bySeed [][]netip.AddrPort, errs []error) {
	found, why := make([][]netip.AddrPort, len(seeds)), make([]error, len(seeds))
	var wg sync.WaitGroup
	for i, s := range seeds {
		wg.Go(func() { found[i], why[i] = resolveSeed(ctx, s) })
	}
	wg.Wait()
	return found, slices.DeleteFunc(why, func(err error) bool { return err == nil })
}

// resolveSeed returns a seed's addresses. It can return some together with an error.
func resolveSeed(ctx context.Context, seed string) ([]netip.AddrPort, error) {
	if err := CheckSeed(seed); err != nil {
		return nil, fmt.Errorf("membership: seed %q: %w", seed, err)
	}

	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	if !strings.HasPrefix(seed, "_") {
		if addrs := LiteralSeeds([]string{seed}); addrs != nil {
			return addrs, nil
		}
		host, port, _ := net.SplitHostPort(seed)
		n, _ := strconv.ParseUint(port, 10, 16) // both were checked
		return lookupSeedHost(ctx, host, uint16(n))
	}

	_, srvs, err := net.DefaultResolver.LookupSRV(ctx, "", "", seed)
	if err != nil {
		return nil, fmt.Errorf("membership: seed: %w", err)
	}

	var all []netip.AddrPort
	var errs []error
	for _, s := range srvs { // a target that does not resolve must not hide the others
		addrs, err := lookupSeedHost(ctx, s.Target, s.Port)
		all, errs = append(all, addrs...), append(errs, err)
	}

	return all, errors.Join(errs...)
}

func lookupSeedHost(ctx context.Context, host string, port uint16) ([]netip.AddrPort, error) {
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("membership: seed: %w", err)
	}
	all := make([]netip.AddrPort, 0, len(ips))
	for _, ip := range ips {
		all = append(all, netip.AddrPortFrom(ip.Unmap(), port))
	}
	return all, nil
}

// LiteralSeeds returns the seeds that need no look-up.
func LiteralSeeds(seeds []string) (addrs []netip.AddrPort) {
	for _, seed := range seeds {
		if ap, err := netip.ParseAddrPort(seed); err == nil {
			addrs = append(addrs, netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port()))
		}
	}
	return addrs
}
