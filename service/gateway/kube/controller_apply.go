package kube

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// tryApplyChanges is false if all must be translated again, which then also finds and reports any error.
func (c *Controller) tryApplyChanges(rev uint64) bool {
	changes, ok := c.takeChanges()
	if !ok || len(changes) == 0 {
		return ok
	}
	if c.translator == nil {
		return false
	}

	p := c.translator.retranslate(changes, time.Now())
	if p == nil {
		return false
	}

	routes, err := p.compile(c.routes)
	if err != nil || routes != c.routes && c.gateway.SetRoutes(routes) != nil {
		return false
	}

	var keys, names []string
	for id := range p.members {
		keys, names = append(keys, Key(id.kind, id.namespace, id.name)), append(names, id.String())
	}

	c.publishStatuses(p.Statuses, slices.Values(keys), rev)
	c.recordWarnings(p.Warnings, names, len(p.members) > 0)
	c.routes = routes
	return true
}

func (c *Controller) applyAll(rev uint64) error {
	snapshot, options := c.takeSnapshot()
	c.appliedAt, c.translator = snapshot.Time, nil
	translation, err := c.applySnapshot(snapshot, options)
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.isStale, c.changes = true, nil
		return err
	}

	c.publishStatuses(translation.Statuses, maps.Keys(c.published), rev)
	var names []string
	for _, w := range slices.Concat(c.Warnings(), translation.Warnings) {
		names = append(names, w.Object)
	}

	c.recordWarnings(translation.Warnings, names, true)
	if c.translator != nil {
		c.translator.prepareForChanges()
	}

	return nil
}

// applySnapshot makes the gateway serve all of a snapshot that can be bound.
func (c *Controller) applySnapshot(snapshot Snapshot, options Options) (*Translation, error) {
	before := c.listenErrors
	translation, err := c.serveBindable(snapshot, options)
	if err != nil || len(c.listenErrors) == 0 || maps.EqualFunc(before, c.listenErrors, func(_, _ error) bool {
		return true
	}) {
		return translation, err
	}

	// A socket of the old routes, which is closed now, may have been in the way.
	if again, err := c.serveBindable(snapshot, options); err == nil {
		return again, nil
	}

	return translation, nil
}

// serveBindable translates again without the listeners that the gateway cannot bind, until it takes the routes.
func (c *Controller) serveBindable(snapshot Snapshot, options Options) (*Translation, error) {
	snapshot.ListenErrors = map[string]error{}
	hasHooks := options.ExtendRoute != nil || options.ExtendSpec != nil
	for {
		t, err := translateAll(snapshot, options, !hasHooks)
		if err != nil {
			return nil, err
		}

		translation, warnings := t.result, len(t.result.Warnings)
		routes, err := compileTranslation(translation)
		if err != nil {
			return nil, fmt.Errorf("kube: compiling routes: %w", err)
		}

		if err = c.gateway.SetRoutes(routes); err == nil {
			c.listenErrors, c.routes, c.translator = snapshot.ListenErrors, routes, t
			if hasHooks || len(translation.Warnings) > warnings { // t would not know these routes
				c.translator = nil
			}
			return translation, nil
		}

		known := len(snapshot.ListenErrors)
		collectListenErrors(snapshot.ListenErrors, err)
		if len(snapshot.ListenErrors) == known {
			return nil, fmt.Errorf("kube: setting routes: %w", err)
		}
	}
}

func collectListenErrors(byListener map[string]error, err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // it walks the tree itself
		for _, err := range joined.Unwrap() {
			collectListenErrors(byListener, err)
		}
	} else if failed, ok := errors.AsType[*gateway.ListenError](err); ok {
		for _, name := range failed.Listeners {
			byListener[name] = failed.Err
		}
	}
}

// compileTranslation makes a route that a hook has spoiled answer 500, since hooks may pass on what a manifest's
// annotations say.
func compileTranslation(t *Translation) (*gateway.Routes, error) {
	routes, err := gateway.NewRoutes(t.Spec)
	if err == nil {
		return routes, nil
	}

	for _, fault := range appendFieldErrors(nil, "gateway.Spec", err) {
		var i int
		if _, err := fmt.Sscanf(fault.Path, "Routes[%d]", &i); err == nil && i < len(t.Spec.Routes) {
			route := &t.Spec.Routes[i]
			*route = failingRoute(*route, fault.Reason)
			fault.Reason = fmt.Sprintf("route %s answers 500: %s", route.Name, fault.Reason)
			t.Warnings = append(t.Warnings, fault)
		}
	}

	return gateway.NewRoutes(t.Spec)
}

// publishStatuses deletes those of the keys that have no status any more.
func (c *Controller) publishStatuses(statuses map[string]Status, keys iter.Seq[string], rev uint64) {
	for key, status := range statuses {
		before, had := c.published[key]
		status.keepTransitionTimes(before)
		if !had || !reflect.DeepEqual(status, before) {
			c.published[key] = status
			c.statuses.Put(key, status, rev)
		}
	}

	for key := range keys {
		if _, stays := statuses[key]; !stays {
			delete(c.published, key)
			c.statuses.Delete(key, rev)
		}
	}
}

// recordWarnings replaces the warnings of some objects. It logs those that are new, except the faults that SetObject
// has logged.
func (c *Controller) recordWarnings(warnings []clusterparts.FieldError, objects []string, isReload bool) {
	c.mu.Lock()
	logged, isReplaced := map[clusterparts.FieldError]bool{}, map[string]bool{}
	for _, object := range objects {
		for _, w := range c.warnings[object] {
			logged[w] = true
		}
		isReplaced[object] = true
		delete(c.warnings, object)
	}

	for _, o := range c.refused {
		if name := o.decoded.String(); isReplaced[name] {
			for _, w := range appendFieldErrors(nil, name, o.Err()) {
				logged[w] = true
			}
		}
	}

	warnings = slices.DeleteFunc(warnings, func(w clusterparts.FieldError) bool { return !isReplaced[w.Object] })
	for _, w := range warnings {
		c.warnings[w.Object] = append(c.warnings[w.Object], w)
	}

	if isReload {
		c.reloads++
	}
	c.mu.Unlock()

	for _, w := range warnings {
		if !logged[w] {
			c.log.Warn("manifest not fully served", "object", w.Object, "field", w.Path, "reason", w.Reason)
		}
	}
}

// findHostAddresses returns the addresses by which other hosts may reach this one, or else loopback.
func findHostAddresses() (found []string) {
	addresses, _ := net.InterfaceAddrs() // without them loopback is the best guess
	for _, address := range addresses {
		prefix, err := netip.ParsePrefix(address.String())
		if err == nil && prefix.Addr().IsGlobalUnicast() && len(found) < maxStatusEntries {
			found = append(found, prefix.Addr().String())
		}
	}

	if len(found) == 0 {
		return []string{"127.0.0.1"}
	}

	return found
}
