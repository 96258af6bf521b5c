package kube

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"reflect"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// applySnapshot makes the gateway serve all of a snapshot that can be bound.
func (c *Controller) applySnapshot(snapshot Snapshot) (*Translation, error) {
	before := c.listenErrors
	translation, err := c.serveBindable(snapshot)
	if err != nil || len(c.listenErrors) == 0 || maps.EqualFunc(before, c.listenErrors, func(_, _ error) bool { return true }) {
		return translation, err
	}
	// A socket of the old routes, which is closed now, may have been in the way.
	if again, err := c.serveBindable(snapshot); err == nil {
		return again, nil
	}
	return translation, nil
}

// serveBindable translates again without the listeners that the gateway cannot bind, until it takes the routes.
func (c *Controller) serveBindable(snapshot Snapshot) (*Translation, error) {
	snapshot.ListenErrors = map[string]error{}
	for {
		translation, err := Translate(snapshot, c.options)
		if err != nil {
			return nil, err
		}
		routes, err := compileTranslation(translation)
		if err != nil {
			return nil, fmt.Errorf("kube: compiling routes: %w", err)
		}
		if err = c.gateway.SetRoutes(routes); err == nil {
			c.listenErrors = snapshot.ListenErrors
			return translation, nil
		}
		known := len(snapshot.ListenErrors)
		if collectListenErrors(snapshot.ListenErrors, err); len(snapshot.ListenErrors) == known {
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

// compileTranslation makes a route that a hook has spoiled answer 500, since hooks may pass on what a manifest's annotations say.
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

func (c *Controller) publishStatuses(statuses map[string]Status, rev uint64) {
	for key, status := range statuses {
		before, had := c.published[key]
		if status.keepTransitionTimes(before); had && reflect.DeepEqual(status, before) {
			statuses[key] = before
		} else {
			c.statuses.Put(key, status, rev)
		}
	}
	for key := range c.published {
		if _, stays := statuses[key]; !stays {
			c.statuses.Delete(key, rev)
		}
	}
	c.published = statuses
}

// recordWarnings logs those that are new, except the faults that SetObject has logged.
func (c *Controller) recordWarnings(warnings []clusterparts.FieldError) {
	c.mu.Lock()
	logged := make(map[clusterparts.FieldError]bool, len(c.warnings))
	for _, w := range c.warnings {
		logged[w] = true
	}
	for _, o := range c.refused {
		for _, w := range appendFieldErrors(nil, o.decoded.String(), o.Err()) {
			logged[w] = true
		}
	}
	c.warnings = warnings
	c.reloads++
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
