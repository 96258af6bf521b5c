package proxy

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// withheldRetryInterval is how often withheld VIPs are checked. Each check is one route lookup per address.
const withheldRetryInterval = time.Second

// withholdLocalVIPs separates a service's frontends at new VIPs that are local addresses, unless Config.VIPs contains them.
// Their rules would cut off all other ports of the address, including SSH.
func (p *Proxy) withholdLocalVIPs(fs []frontend, isLocal func(netip.Addr) bool) (served, withheld []frontend) {
	var asked netip.Addr // the frontends of an address are adjacent
	local := false
	for i := range fs {
		f := &fs[i]
		if a := f.addr.Addr(); !f.published && a != asked {
			asked, local = a, !inAnyPrefix(p.cfg.VIPs, a) && !p.table.hasVIP(f.service, a) && isLocal(a)
		}
		if local && !f.published {
			withheld = append(withheld, *f)
		}
	}
	if withheld == nil {
		return fs, nil
	}
	return slices.DeleteFunc(fs, func(f frontend) bool { return findFrontend(withheld, f.frontendKey) != nil }), withheld
}

// addrErrors returns an error for each address of a service that is withheld, or that another service owns.
func (t *serviceTable) addrErrors(e *serviceEntry, withheld []frontend) []error {
	faults := t.conflictErrors(e)
	for i := range withheld {
		if f := &withheld[i]; i == 0 || f.field != withheld[i-1].field {
			faults = append(faults, serviceFieldError(f.service, f.field, "is a local or broadcast address, and is served once it no longer is"))
		}
	}
	return faults
}

// setWithheld records the withheld frontends of a service. The caller holds the change lock.
func (p *Proxy) setWithheld(key string, withheld []frontend) {
	if len(withheld)+len(p.withheld) == 0 {
		return
	}
	if p.withheld[key] = withheld; len(withheld) == 0 {
		delete(p.withheld, key)
	} else if !p.retrying {
		p.retrying = true
		p.retries.Go(p.retryWithheld)
	}
	p.updateStats(func(s *Stats) { s.Withheld = len(p.withheld) })
}

// retryWithheld runs until nothing is withheld, or until Close.
func (p *Proxy) retryWithheld() {
	for again, failing := true, false; again; {
		select {
		case <-p.ctx.Done():
			return
		case <-time.After(withheldRetryInterval):
		}
		_, unlock, err := p.lockChanges(p.ctx)
		if err != nil {
			return
		}
		if err = p.serveFreedVIPs(); err != nil && !failing && p.ctx.Err() == nil {
			p.log.Warn("proxy: cannot serve VIPs that are no longer local, retrying", "error", err)
		}
		p.retrying = len(p.withheld) > 0
		again, failing = p.retrying, err != nil
		unlock()
	}
}

// serveFreedVIPs adds the withheld frontends whose addresses are no longer local, in one change.
func (p *Proxy) serveFreedVIPs() error {
	isLocal, remaining := p.plane.localAddrChecker(), map[string][]frontend{}
	p.table.beginChange()
	for _, key := range slices.Sorted(maps.Keys(p.withheld)) {
		if freed, rest := p.withholdLocalVIPs(slices.Clone(p.withheld[key]), isLocal); len(freed) > 0 {
			p.table.putService(key, sortFrontends(append(freed, p.table.services[key].wanted...)), false)
			remaining[key] = rest
		}
	}
	if len(remaining) == 0 {
		return nil
	}
	if err := p.commitPending(p.ctx, p.deferring); err != nil {
		return err
	}
	for key, rest := range remaining {
		p.log.Info("proxy: a withheld VIP is no longer a local address", "service", key)
		p.setWithheld(key, rest)
		_ = p.recordRejection(key, p.table.addrErrors(p.table.services[key], rest)) // logs it
	}
	return nil
}
