package aggregator

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kubeversion "k8s.io/apimachinery/pkg/version"
)

type (
	groupDiscovery    = apidiscoveryv2.APIGroupDiscovery
	versionDiscovery  = apidiscoveryv2.APIVersionDiscovery
	resourceDiscovery = apidiscoveryv2.APIResourceDiscovery
)

// The priorities that Kubernetes gives to custom resources.
const localGroupPriority, localVersionPriority = 1000, 100

// MergeDiscovery adds the aggregated versions to the server's own groups, which it takes over. The built-in groups stay
// first, since the order decides what a short name means.
func (a *Aggregator) MergeDiscovery(ctx context.Context, groups []groupDiscovery) ([]groupDiscovery, error) {
	t, err := a.table(ctx)
	if err != nil || len(t.served) == 0 {
		return groups, err
	}

	priorities := map[string]int32{}
	for _, r := range t.served {
		if r.yieldsToBuiltIn() {
			continue
		}

		name := r.version.Group
		priorities[name] = max(priorities[name], r.object.Spec.GroupPriorityMinimum)

		i := slices.IndexFunc(groups, func(g groupDiscovery) bool { return g.Name == name })
		if i < 0 {
			i = len(groups)
			groups = append(groups, groupDiscovery{ObjectMeta: metav1.ObjectMeta{Name: name}})
		}

		t.addVersion(&groups[i], r)
	}

	priorityOf := func(g groupDiscovery) int32 {
		if _, isBuiltIn := a.reserved[g.Name]; isBuiltIn {
			return math.MaxInt32
		}
		return cmp.Or(priorities[g.Name], localGroupPriority)
	}

	slices.SortStableFunc(groups, func(x, y groupDiscovery) int { return cmp.Compare(priorityOf(y), priorityOf(x)) })
	return groups, nil
}

// addVersion replaces a local version of the same name.
func (t *table) addVersion(g *groupDiscovery, r route) {
	last := r.checked.Load()
	added := versionDiscovery{
		Version:   r.version.Version,
		Resources: last.resources,
		Freshness: apidiscoveryv2.DiscoveryFreshnessCurrent,
	}
	if last.isStale {
		added.Freshness = apidiscoveryv2.DiscoveryFreshnessStale
	}

	priorityOf := func(v versionDiscovery) int32 {
		if other, found := t.find(schema.GroupVersion{Group: g.Name, Version: v.Version}); found {
			return other.object.Spec.VersionPriority
		}
		return localVersionPriority
	}

	g.Versions = slices.DeleteFunc(g.Versions, func(v versionDiscovery) bool { return v.Version == added.Version })
	g.Versions = append(g.Versions, added)
	slices.SortFunc(g.Versions, func(x, y versionDiscovery) int {
		if byPriority := cmp.Compare(priorityOf(y), priorityOf(x)); byPriority != 0 {
			return byPriority
		}
		return kubeversion.CompareKubeAwareVersionStrings(y.Version, x.Version)
	})
}

// describeResources converts the discovery that every extension server has. The result is not nil. An adapter of
// metrics lists subresources without their resource, which then gets no kind and no verbs.
func describeResources(version schema.GroupVersion, listed []metav1.APIResource) []resourceDiscovery {
	all := []resourceDiscovery{}
	places := map[string]int{}
	for _, r := range listed {
		plural, subresource, isSubresource := strings.Cut(r.Name, "/")
		if _, isKnown := places[plural]; !isKnown {
			places[plural] = len(all)
			all = append(all, resourceDiscovery{
				Resource:     plural,
				Scope:        scopeOf(r),
				ResponseKind: &metav1.GroupVersionKind{},
				Verbs:        []string{},
			})
		}

		kind := &metav1.GroupVersionKind{
			Group:   cmp.Or(r.Group, version.Group),
			Version: cmp.Or(r.Version, version.Version),
			Kind:    r.Kind,
		}

		described := &all[places[plural]]
		verbs := append([]string{}, r.Verbs...)
		if isSubresource {
			described.Subresources = append(described.Subresources, apidiscoveryv2.APISubresourceDiscovery{
				Subresource:  subresource,
				ResponseKind: kind,
				Verbs:        verbs,
			})
			continue
		}

		described.ResponseKind, described.Scope, described.Verbs = kind, scopeOf(r), verbs
		described.SingularResource = cmp.Or(r.SingularName, strings.ToLower(r.Kind))
		described.ShortNames, described.Categories = r.ShortNames, r.Categories
	}

	return all
}

func scopeOf(r metav1.APIResource) apidiscoveryv2.ResourceScope {
	if r.Namespaced {
		return apidiscoveryv2.ScopeNamespace
	}
	return apidiscoveryv2.ScopeCluster
}
