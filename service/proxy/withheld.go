package proxy

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// localVIPCheckInterval is how often VIPs are compared with the machine's addresses. Each check is one route lookup per
// withheld address. Served VIPs are visited only if the machine's addresses have changed.
const localVIPCheckInterval = time.Second

// withholdsLocalVIPs reports whether a local address must not be a VIP. Its rules would cut off all other ports of the
// address, including SSH, which Config.VIPs allows explicitly.
func (c *Config) withholdsLocalVIPs() bool { return c.Mode == NFTables && len(c.VIPs) == 0 }

// withholdLocalVIPs separates a service's frontends at new VIPs that are local addresses. watchLocalVIPs checks the
// others.
func (p *Proxy) withholdLocalVIPs(fs []frontend, isLocal func(netip.Addr) bool) (served, withheld []frontend) {
	return splitLocalVIPs(fs, func(a netip.Addr) bool {
		return p.cfg.withholdsLocalVIPs() && !p.table.hasVIP(fs[0].service, a) && isLocal(a)
	})
}

// splitLocalVIPs separates the sorted frontends of a service, which it does not modify.
func splitLocalVIPs(fs []frontend, isLocal func(netip.Addr) bool) (served, withheld []frontend) {
	var asked netip.Addr // the frontends of an address are adjacent
	local := false
	for i := range fs {
		f := &fs[i]
		if a := f.addr.Addr(); !f.published && a != asked {
			asked, local = a, isLocal(a)
		}
		if local && !f.published {
			withheld = append(withheld, *f)
		}
	}

	if withheld == nil {
		return fs, nil
	}

	return slices.DeleteFunc(slices.Clone(fs), func(f frontend) bool {
		return findFrontend(withheld, f.frontendKey) != nil
	}), withheld
}

// addrErrors returns an error for each address of a service that is withheld, or that another service owns.
func (t *serviceTable) addrErrors(e *serviceEntry, withheld []frontend) []error {
	faults := t.conflictErrors(e)
	for i := range withheld {
		if f := &withheld[i]; i == 0 || f.field != withheld[i-1].field {
			faults = append(faults, serviceFieldError(f.service, f.field,
				"is a local or broadcast address, and is served once it no longer is"))
		}
	}
	return faults
}

// setWithheld records the withheld frontends of a service. The caller holds the change lock.
func (p *Proxy) setWithheld(key string, withheld []frontend) {
	if len(withheld)+len(p.withheld) == 0 {
		return
	}

	p.mu.Lock() // for Problems, which reads without the change lock
	defer p.mu.Unlock()

	p.withheld[key] = withheld
	if len(withheld) == 0 {
		delete(p.withheld, key)
	}

	p.stats.Withheld = len(p.withheld)
}

// watchLocalVIPs withholds and serves VIPs as the machine gains and loses them, until Close.
func (p *Proxy) watchLocalVIPs() {
	var checked uint64 // the localAddrsVersion of the last successful check
	for failing := false; ; {
		select {
		case <-p.ctx.Done():
			return
		case <-time.After(localVIPCheckInterval):
		}

		_, unlock, err := p.lockChanges(p.ctx)
		if err != nil {
			return
		}

		keys, version := maps.Keys(p.withheld), p.plane.localAddrsVersion()
		if version != checked {
			keys = maps.Keys(p.table.services)
		}

		if err = p.applyVIPSplits(p.findChangedVIPSplits(keys)); err == nil {
			checked = version
		} else if !failing && p.ctx.Err() == nil {
			p.log.Warn("proxy: cannot follow a change of the local addresses, retrying", "error", err)
		}

		failing = err != nil
		unlock()
	}
}

// vipSplit is the result of splitLocalVIPs for a service.
type vipSplit struct{ served, withheld []frontend }

// findChangedVIPSplits returns those of the services whose local VIPs are not the withheld ones.
func (p *Proxy) findChangedVIPSplits(keys iter.Seq[string]) map[string]vipSplit {
	isLocal, changed := p.plane.localAddrChecker(), map[string]vipSplit{}
	for key := range keys {
		all, before := p.table.services[key].wanted, p.withheld[key]
		if len(before) > 0 {
			all = sortFrontends(slices.Concat(all, before))
		}
		served, withheld := splitLocalVIPs(all, isLocal)
		if !slices.EqualFunc(before, withheld, func(a, b frontend) bool { return a.frontendKey == b.frontendKey }) {
			changed[key] = vipSplit{served, withheld}
		}
	}

	return changed
}

// applyVIPSplits updates the services in one change.
func (p *Proxy) applyVIPSplits(splits map[string]vipSplit) error {
	if len(splits) == 0 {
		return nil
	}

	p.table.beginChange()
	for _, key := range slices.Sorted(maps.Keys(splits)) {
		p.table.putService(key, splits[key].served, false)
	}

	if err := p.commitPending(p.ctx, p.deferring); err != nil {
		return err
	}

	for key, s := range splits {
		if len(s.withheld) < len(p.withheld[key]) {
			p.log.Info("proxy: a withheld VIP is no longer a local address", "service", key)
		}
		p.setWithheld(key, s.withheld)
		_ = p.recordRejection(key, p.table.addrErrors(p.table.services[key], s.withheld)) // logs it
	}

	return nil
}
