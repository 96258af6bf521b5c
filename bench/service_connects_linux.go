package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/nft"
	"golang.org/x/sys/unix"
)

// connectsSpread returns the chi-square statistic of 100,000 connects over the three endpoints of a service.
func connectsSpread(ctx context.Context) (_ float64, err error) {
	w, err := newServiceFixture(ctx, services)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, w.close()) }()

	var at []netip.AddrPort
	for _, a := range serviceAddrs(0, 0) {
		err = errors.Join(err, w.ns.AddAddr("lo", netip.PrefixFrom(a, 32)))
		at = append(at, netip.AddrPortFrom(a, contender.ServiceTarget))
	}

	if err != nil {
		return 0, err
	}

	counts := make([]atomic.Int64, len(at))
	stop, err := serveCounted(w.ns, counts, at...)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, stop()) }()

	const connects = 100_000
	if _, err := (tcpClient{
		w.ns,
		netip.AddrPortFrom(contender.ServiceVIP(0), contender.ServicePort),
	}).timeConnects(connects); err != nil {
		return 0, err
	}

	chi, want := 0.0, float64(connects)/float64(len(at))
	for i := range counts {
		d := float64(counts[i].Load()) - want
		chi += d * d / want
	}

	return chi, ctx.Err()
}

// Parameters for connects during endpoint churn. A client retransmits its SYN after a second, which counts as too late.
const (
	underChange     = 20 * time.Second
	changesAtOnce   = 5 // per millisecond
	fewestConnects  = 100_000
	fewestChanges   = 1_000 // per second
	lateForAConnect = 900 * time.Millisecond
)

// failedConnects counts failed or late connects, with and without the rules that guard against lookups racing with an
// update. Zero is conclusive only if there were many connects and some failed without the rules.
func failedConnects() (ours, theirs measureFunc, total func(ours, theirs float64) (string, error)) {
	connects, changes, took := 0, 0, time.Duration(0) // with the rules, of all rounds
	ours = func(ctx context.Context) (float64, error) {
		r, err := connectDuringChurn(ctx, true)
		connects, changes, took = connects+r.connects, changes+r.changes, took+underChange
		return float64(r.failed), err
	}

	theirs = func(ctx context.Context) (float64, error) {
		r, err := connectDuringChurn(ctx, false)
		return float64(r.failed), err
	}

	return ours, theirs, func(_, unguarded float64) (string, error) {
		rate := float64(changes) / took.Seconds()
		counted := fmt.Sprintf("%s connects, %s changes a second", formatFigure(float64(connects)), formatFigure(rate))
		switch {
		case connects < fewestConnects:
			return counted, fmt.Errorf("fewer than %d connects say too little", fewestConnects)
		case rate < fewestChanges:
			return counted, fmt.Errorf("fewer than %d changes a second say too little", fewestChanges)
		case unguarded == 0:
			return counted, errors.New("no connect fails without the guard rules either")
		}

		return counted, nil
	}
}

type churnCounts struct{ connects, failed, changes int }

// connectDuringChurn connects to a service whose endpoints change all the time.
func connectDuringChurn(ctx context.Context, guarded bool) (r churnCounts, err error) {
	w, err := newServiceFixture(ctx, services)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, w.close()) }()

	change := func(i int) error { // 3 slots, 9, 3 …
		s := serviceOf(services-1, serviceAddrs(services-1, 0))
		s.Slices[0].Endpoints[2].Weight = uint8(1 + i%2*6)
		return w.proxy.Set(ctx, s)
	}

	err = errors.Join(change(1), change(0)) // so that both chains are there
	if !guarded {
		err = errors.Join(err, removeGuardRules(ctx, w.ns.Path()))
	}
	if err != nil {
		return r, err
	}

	ctx, cancel := context.WithTimeout(ctx, underChange)
	defer cancel()

	changed := make(chan error, 1)
	go func() {
		var err error
		r.changes, err = changeUntil(ctx, change)
		changed <- err
	}()

	err = w.ns.Do(func() error {
		for ; ctx.Err() == nil; r.connects++ {
			if took, err := timeConnect(w.lastServiceClient().to, connectLimit); err != nil || took > lateForAConnect {
				r.failed++
			}
		}
		return nil
	})

	err = errors.Join(err, <-changed)
	return r, err
}

// changeUntil makes changes until ctx ends, and returns their number.
func changeUntil(ctx context.Context, change func(i int) error) (int, error) {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()

	for i := 0; ; {
		select {
		case <-ctx.Done():
			return i, nil
		case <-tick.C:
		}

		for range changesAtOnce {
			if err := change(i); err != nil && ctx.Err() == nil {
				return i, err
			}
			i++
		}
	}
}

// removeGuardRules removes the rules for packets that pick a slot that was just removed or is being replaced. What
// remains is a plain load balancer: all slots are in one map, and a packet that misses it passes untranslated.
func removeGuardRules(ctx context.Context, netns string) error {
	c, err := nft.Open(nft.Config{NetNS: netns, Table: nft.ProxyTable})
	if err != nil {
		return err
	}

	table, err := c.ReadLayout(ctx)
	if err != nil {
		return errors.Join(err, c.Close())
	}

	d := nft.Delta{Table: nft.ProxyTable}
	for _, chain := range table.Chains {
		var slots uint32
		_, _ = fmt.Sscanf(chain.Name, "mod4-%d", &slots)
		for _, r := range chain.Rules {
			if slots > 0 || r.ID == "retry4" || r.ID == "missed4" {
				d.DelRules = append(d.DelRules, nft.RuleRef{Chain: chain.Name, ID: r.ID})
			}
		}

		if slots > 0 {
			draw := append(nft.IPv4.Match(), nft.RandomBelow(slots, nft.R15))
			d.AddRules = append(d.AddRules, nft.RuleAdd{
				Chain: chain.Name,
				Rule: nft.Rule{ID: "any", Exprs: slices.Concat(draw, nft.Move(nft.R15, nft.R3, nft.Mark), []nft.Expr{
					nft.IPv4.DstAddr(nft.R0), nft.LoadMeta(nft.L4Proto, nft.R1), nft.DstPort(nft.R2),
					nft.MapGet("slots4", nft.R0, nft.R8), nft.IPv4.DNAT(nft.R8, nft.R9),
				})},
			})
		}
	}

	front := nft.Bytes(nil).Addr(contender.ServiceVIP(services - 1)).Proto(unix.IPPROTO_TCP).Port(contender.ServicePort)
	first := nft.ElementDelta{Set: table.Set("slots4")}
	for i, a := range serviceAddrs(services-1, 0)[:3] {
		first.Add = append(first.Add, nft.Element{Key: string(slices.Clip(front).Mark(uint32(i))),
			Data: string(nft.Bytes(nil).Addr(a).Port(contender.ServiceTarget))})
	}

	d.Elements = []nft.ElementDelta{first}
	return errors.Join(c.Apply(ctx, &d, nil), c.Close())
}
