package main

import (
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

var errHeld = errors.New("what cannot be read may guard the rest")

// holdManifests is a reload while a file cannot be parsed. Any change could hand out what that file guards, so only
// endpoints follow. A guard that has been added meanwhile must not wait either: its requests get 500.
func (s *server) holdManifests(next contents) error {
	wanted, err := kube.Translate(next.toSnapshot(), s.opt.kube)
	if err != nil {
		return err
	}

	visitChanged(next.groups, s.served.groups, func(service clusterparts.Service, isServed bool) {
		if isServed {
			err = errors.Join(err, s.controller.SetService(service))
		}
	})

	s.isHeld = true
	return errors.Join(err, s.controller.SetExtendSpec(func(spec *gateway.Spec) error {
		closeHeldGuards(spec, &wanted.Spec)
		return nil
	}), s.syncGateway(), errHeld)
}

// closeHeldGuards makes the requests of the guarded routes in held answer 500, unless spec has the same guard for them.
func closeHeldGuards(spec, held *gateway.Spec) {
	refusal := []gateway.Backend{{Invalid: "its guard waits until all files can be read"}}
	served, isListener := map[string]gateway.Route{}, map[string]bool{}
	for _, r := range spec.Routes {
		served[r.Name] = r
	}

	for _, l := range spec.Listeners {
		isListener[l.Name] = l.Protocol == "" || l.Protocol == gateway.HTTP || l.Protocol == gateway.HTTPS
	}

	var closed []gateway.Route
	for _, r := range held.Routes {
		guard, isGuarded := guardOf(r)
		if old, _ := guardOf(served[r.Name]); !isGuarded || reflect.DeepEqual(guard, old) {
			continue
		}

		route := gateway.Route{
			Name:              r.Name + "/held",
			Hosts:             r.Hosts,
			OneLabelWildcards: r.OneLabelWildcards,
			Matches:           r.Matches,
			Backends:          refusal,
			// It admits every request, and keeps them from avoiding this route by case or by HEAD.
			Access: &gateway.Access{Certificate: &gateway.CertificateCheck{Optional: true, Unverified: true}},
		}

		for _, name := range r.Listeners {
			if !isListener[name] {
				// A host that is to get a listener of its own is still on the common one.
				name, _, _ = strings.Cut(name, "@")
			}
			if isListener[name] {
				route.Listeners = append(route.Listeners, name)
			}
		}

		if len(route.Listeners) > 0 {
			closed = append(closed, route)
		}
	}

	spec.Routes = append(closed, spec.Routes...) // the earlier wins a tie
	for _, stream := range held.Streams {
		i := slices.IndexFunc(spec.Streams, func(old gateway.StreamRoute) bool { return old.Name == stream.Name })
		if i >= 0 && isRefused(stream.Backends) {
			spec.Streams[i].Backends = refusal
		}
	}
}

// guardOf returns the part of a route that says which requests it keeps from a backend.
func guardOf(r gateway.Route) (guard gateway.Route, isGuarded bool) {
	guard = gateway.Route{
		Listeners:  r.Listeners,
		Hosts:      r.Hosts,
		Matches:    r.Matches,
		Access:     r.Access,
		RateLimits: r.RateLimits,
		Redirect:   r.Redirect,
	}
	if isRefused(r.Backends) {
		guard.Backends = r.Backends
	}

	return guard, r.Access != nil || r.RateLimits != nil || r.Redirect != nil || guard.Backends != nil
}

func isRefused(backends []gateway.Backend) bool {
	return len(backends) > 0 && !slices.ContainsFunc(backends, func(b gateway.Backend) bool { return b.Invalid == "" })
}
