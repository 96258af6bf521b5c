package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// checkWritable says why direct changes are not allowed. Close comes first, because Follow may still be running after
// it.
func (p *Proxy) checkWritable() error {
	switch {
	case p.ctx.Err() != nil:
		return context.Cause(p.ctx)
	case p.following.Load():
		return ErrFollowing
	}
	return nil
}

// Set adds or updates services atomically, and returns when the change is in effect for new connections. An invalid
// service is rejected with a *clusterparts.FieldError, and its last valid version stays in effect.
//
// If another service owns one of a service's addresses and ports, only that address and port is rejected. The service
// gets the address and port automatically once they are free. The same rule applies to a virtual IP that is a local
// address. A virtual IP takes precedence over another service's external IP or load-balancer address.
func (p *Proxy) Set(ctx context.Context, services ...clusterparts.Service) error {
	if err := p.checkWritable(); err != nil {
		return err
	}
	return p.setServices(ctx, services, false)
}

// Delete removes a service. An unknown key is not an error. Rules that an earlier Proxy left for the service stay until
// the first Apply or Synced.
func (p *Proxy) Delete(ctx context.Context, key string) error {
	if err := p.checkWritable(); err != nil {
		return err
	}
	return p.deleteService(ctx, key, false)
}

func (p *Proxy) setServices(ctx context.Context, services []clusterparts.Service, deferred bool) error {
	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	rejections, err := p.setServicesLocked(ctx, services, deferred)
	if err != nil {
		rejections = append(rejections, fmt.Errorf("proxy: %w", err))
	}
	return errors.Join(rejections...)
}

func (p *Proxy) setServicesLocked(
	ctx context.Context, services []clusterparts.Service, deferred bool,
) (rejections []error, err error) {
	type known struct {
		*clusterparts.Service
		*serviceEntry
		withheld []frontend
	}

	accepted := make([]known, 0, len(services))
	p.table.beginChange()

	isLocal := p.plane.localAddrChecker()
	for i := range services {
		s := &services[i]
		key := s.Key()
		fs, faults := buildFrontends(s, &p.cfg)
		if len(faults) > 0 {
			rejections = append(rejections, p.recordRejection(key, faults))
			continue
		}
		fs, withheld := p.withholdLocalVIPs(fs, isLocal)
		accepted = append(accepted, known{s, p.table.putService(key, fs, false), withheld})
	}

	if len(accepted) == 0 {
		return rejections, nil
	}

	if err := p.commitPending(ctx, deferred); err != nil {
		return rejections, fmt.Errorf("setting %d services, %s first: %w", len(accepted), accepted[0].key, err)
	}

	for _, t := range accepted {
		if err := p.recordRejection(t.key, p.table.addrErrors(t.serviceEntry, t.withheld)); err != nil {
			rejections = append(rejections, err)
		}
		p.serviceApplied(t.Service)
		p.setWithheld(t.key, t.withheld)
	}

	return rejections, nil
}

func (p *Proxy) deleteService(ctx context.Context, key string, deferred bool) error {
	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	p.rejections.Forget("Service " + key)
	p.table.beginChange()
	p.table.putService(key, nil, true)
	if err := p.commitPending(ctx, deferred); err != nil {
		return fmt.Errorf("proxy: deleting service %s: %w", key, err)
	}

	p.serviceRemoved(key)
	return nil
}

// commitPending applies the table's pending changes, unless they are deferred until a full sync. On failure it rolls
// the table back.
func (p *Proxy) commitPending(ctx context.Context, deferred bool) error {
	defer p.publishSizes()
	p.deferring = deferred
	if deferred {
		if _, synced := p.reached.Get(); !synced {
			p.health.failing.Store(true) // load balancers must wait for the rules
		}
		return nil
	}

	if c := p.table.pendingChange(); len(c.set)+len(c.removed) > 0 {
		if err := p.applyToPlane(ctx, c); err != nil {
			p.table.rollBackChange()
			return err
		}
		p.updateStats(func(s *Stats) { s.Changes++ })
	}

	p.table.markApplied()
	return nil
}

// applyToPlane applies a change and records the outcome for health checks.
func (p *Proxy) applyToPlane(ctx context.Context, c change) error {
	err := p.plane.applyChange(ctx, c)
	if ctx.Err() == nil {
		p.health.failing.Store(err != nil)
	}
	return err
}

// Apply replaces all services with a complete snapshot. Apply reads the data plane back and repairs it, atomically for
// clients, and returns when the result is in effect for new connections. Rejected services keep their last valid
// version; the error joins all rejections, and the other services are applied.
func (p *Proxy) Apply(ctx context.Context, all []clusterparts.Service) error {
	if err := p.checkWritable(); err != nil {
		return err
	}

	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	next, accepted, withheld, rejections := p.buildServiceTable(all)
	c := p.table.changeToTable(&next)
	c.fullSync = true
	if err := p.applyToPlane(ctx, c); err != nil {
		return errors.Join(append(rejections, fmt.Errorf("proxy: applying %d services: %w", len(all), err))...)
	}

	// The data plane has the new table, so the proxy's own state can follow.
	for key := range p.table.services {
		if !next.hasService(key) {
			p.serviceRemoved(key)
		}
	}

	next.previousOwners = nil
	p.table = next
	p.deferring = false
	p.table.markApplied()

	for _, s := range accepted {
		p.serviceApplied(s)
		p.setWithheld(s.Key(), withheld[s.Key()])
	}

	p.updateStats(func(s *Stats) { s.Changes++ })
	p.publishSizes()
	p.reached.Set(0)
	return errors.Join(rejections...)
}

// buildServiceTable returns the table for a complete snapshot, the valid services, their withheld frontends by key, and
// the rejections, which it also records. The caller has locked the changes.
func (p *Proxy) buildServiceTable(all []clusterparts.Service) (
	next serviceTable, accepted []*clusterparts.Service, withheld map[string][]frontend, rejections []error,
) {
	last := map[string]*clusterparts.Service{} // of several services with one key, the last counts
	for i := range all {
		last[all[i].Key()] = &all[i]
	}

	next = newServiceTable()
	next.wasAdopted = p.plane.wasAdopted
	next.previousOwners = p.table.claims.owners

	withheld = map[string][]frontend{}
	isLocal := p.plane.localAddrChecker()
	for _, key := range slices.Sorted(maps.Keys(last)) {
		fs, faults := buildFrontends(last[key], &p.cfg)
		if len(faults) > 0 {
			rejections = append(rejections, p.recordRejection(key, faults))
			if p.table.hasService(key) { // its last valid version stays
				next.putService(key, p.table.services[key].wanted, false)
			}
			continue
		}

		accepted = append(accepted, last[key])
		if served, local := p.withholdLocalVIPs(fs, isLocal); local != nil {
			fs = served
			withheld[key] = local
		}
		next.putService(key, fs, false)
	}

	// Conflicts over addresses are known only now that all services are in the table.
	for _, s := range accepted {
		if err := p.recordRejection(s.Key(), next.addrErrors(next.services[s.Key()], withheld[s.Key()])); err != nil {
			rejections = append(rejections, err)
		}
	}

	return next, accepted, withheld, rejections
}

// recordRejection records the outcome of validating a service, and returns the joined faults.
func (p *Proxy) recordRejection(key string, faults []error) error {
	if len(faults) == 0 && p.rejections.Len() == 0 {
		return nil
	}
	err := p.rejections.Record("Service "+key, errors.Join(faults...))
	p.updateStats(func(s *Stats) { s.Refused = p.rejections.Total() })
	return err
}

// serviceApplied updates the health check of a service, and logs its unserved fields if they have changed.
func (p *Proxy) serviceApplied(s *clusterparts.Service) {
	p.rememberIfZoned(s)

	if servesHealthCheck(s, &p.cfg) {
		p.health.set(s)
	} else {
		p.health.remove(s.Key())
	}

	parts := strings.Join(unservedFields(s, &p.cfg), ", ")
	p.mu.Lock()
	shouldLog := parts != "" && p.unserved[s.Key()] != parts

	if parts == "" {
		delete(p.unserved, s.Key())
	} else {
		p.unserved[s.Key()] = parts
	}
	p.mu.Unlock()

	if shouldLog {
		p.log.Warn("proxy: a part of the service is not served", "service", s.Key(), "fields", parts)
	}
}

func (p *Proxy) serviceRemoved(key string) {
	delete(p.zoned, key)
	p.setWithheld(key, nil)
	p.health.remove(key)
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.unserved, key)
}
