package kube

import (
	"reflect"
	"slices"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// closeNewGuards is for an Ingress whose latest value is invalid. If that adds or changes a guard, the last valid value
// answers 500. It returns what else must: the invalid value with only the paths that are new, or nil.
func (t *translator) closeNewGuards(served *ingress, invalid *object, hasNginxClass bool) *ingress {
	notes := t.result.Notes
	newer := t.readIngress(invalid, hasNginxClass)
	t.result.Notes = notes
	if newer.canary != nil || !newer.isGuarded() && newer.clients == nil {
		return nil
	}

	isChanged := newer.guardsOtherwiseThan(served)
	if isChanged {
		r := &refusal{
			source: served.object,
			path:   "metadata",
			reason: "its latest version is invalid, and adds or changes a guard",
		}
		served.annotations.refusals = append(served.annotations.refusals, r)
	}

	var hasNewPaths bool
	newer.spec, hasNewPaths = dropKnownPaths(newer.spec, served.spec)
	if !hasNewPaths && !isChanged {
		return nil
	}

	newer.object = new(*invalid)
	newer.key += "/newer" // the names of its routes begin with it
	return newer
}

// guardsOtherwiseThan does not count a kind of guard that is gone: the last valid value is then the stricter one.
func (in *ingress) guardsOtherwiseThan(old *ingress) bool {
	for host, external := range in.external {
		if before, had := old.external[host]; old.external == nil || had && !reflect.DeepEqual(external, before) {
			return true
		}
	}

	isNew := func(r *refusal) bool {
		return in.object.annotations[r.annotation] != old.object.annotations[r.annotation] ||
			!slices.ContainsFunc(old.annotations.refusals, func(o *refusal) bool {
				return o.source.objectID == r.source.objectID && o.path == r.path
			})
	}

	return slices.ContainsFunc(in.annotations.refusals, isNew) ||
		hasChecks(&in.access) && !reflect.DeepEqual(in.access, old.access) ||
		in.settings.RateLimits != nil && !reflect.DeepEqual(in.settings.RateLimits, old.settings.RateLimits) ||
		in.redirect != nil && !reflect.DeepEqual(in.redirect, old.redirect) ||
		in.clients != nil && (old.clients == nil || !in.clients.equals(old.clients))
}

// dropKnownPaths returns a copy of s in which the paths that old has too are empty, so that the others keep their
// indexes.
func dropKnownPaths(s, old *routespec.Ingress) (rest *routespec.Ingress, hasAny bool) {
	known := map[[2]string][]string{} // the types, by host and path
	for _, rule := range old.Rules {
		if rule.HTTP != nil {
			for _, p := range rule.HTTP.Paths {
				key := [2]string{rule.Host, p.Path}
				known[key] = append(known[key], p.PathType)
			}
		}
	}

	rest = new(*s)
	rest.Rules = slices.Clone(s.Rules)
	for i := range rest.Rules {
		rule := &rest.Rules[i]
		if rule.HTTP == nil {
			continue
		}

		rule.HTTP = new(*rule.HTTP)
		rule.HTTP.Paths = slices.Clone(rule.HTTP.Paths)
		for j, p := range rule.HTTP.Paths {
			types := known[[2]string{rule.Host, p.Path}]
			mayBeWider := p.PathType == routespec.PathPrefix || p.PathType == routespec.PathImplementationSpecific
			if slices.Contains(types, p.PathType) || len(types) > 0 && !mayBeWider {
				rule.HTTP.Paths[j].Path = ""
			} else {
				hasAny = true
			}
		}
	}

	if old.DefaultBackend != nil && slices.Equal(s.NamedHosts(), old.NamedHosts()) {
		rest.DefaultBackend = nil
	}

	return rest, hasAny || rest.DefaultBackend != nil
}
