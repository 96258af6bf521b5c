package rest

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kubeversion "k8s.io/apimachinery/pkg/version"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"

// MergeGroups returns the groups with those of other servers. It may modify its argument.
type MergeGroups func(context.Context, []apidiscoveryv2.APIGroupDiscovery) ([]apidiscoveryv2.APIGroupDiscovery, error)

// serveDiscovery answers from the replica if there is no majority, so that clients get as far as the error of what they
// want.
func (s *Server) serveDiscovery(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if q.Verb != "get" {
		return kube.NewError(http.StatusMethodNotAllowed, metav1.StatusReasonMethodNotAllowed, "discovery is only read")
	}

	brief, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()

	_ = s.Registry.Sync(brief)
	catalog, err := s.Registry.Catalog(r.Context())
	if err != nil {
		return err
	}

	parts := strings.Split(strings.Trim(q.Path, "/"), "/")
	groups := describeGroups(catalog)
	if s.MergeGroups != nil && parts[0] == "apis" {
		groups, err = s.MergeGroups(r.Context(), groups)
		if err != nil {
			return err
		}
	}

	groups = slices.DeleteFunc(groups, func(g apidiscoveryv2.APIGroupDiscovery) bool {
		return (g.Name == "") != (parts[0] == "api")
	})

	w.Header().Set("Vary", "Accept")
	answer := findDocument(groups, parts, r.Host)
	for _, params := range acceptedTypes(r) {
		if len(parts) == 1 && params["as"] == "APIGroupDiscoveryList" && params["v"] == "v2" {
			w.Header().Set("Content-Type", aggregated)
			answer = apidiscoveryv2.APIGroupDiscoveryList{
				TypeMeta: metav1.TypeMeta{Kind: params["as"], APIVersion: "apidiscovery.k8s.io/v2"},
				Items:    groups,
			}
		}
	}

	if answer == nil {
		return kube.ErrNoRoute
	}

	kube.WriteJSON(w, http.StatusOK, kube.Encode(answer))
	return nil
}

// findDocument returns one of those from before aggregated discovery, or nil.
func findDocument(groups []apidiscoveryv2.APIGroupDiscovery, parts []string, host string) any {
	all := metav1.APIGroupList{TypeMeta: typeMeta("APIGroupList")}
	wanted := strings.Join(parts[1:], "/")
	for _, g := range groups {
		group := metav1.APIGroup{Name: g.Name}
		for _, v := range g.Versions {
			gv := schema.GroupVersion{Group: g.Name, Version: v.Version}
			if gv.String() == wanted {
				return listResources(gv, v.Resources)
			}
			group.Versions = append(group.Versions, metav1.GroupVersionForDiscovery{
				GroupVersion: gv.String(),
				Version:      v.Version,
			})
		}

		group.PreferredVersion = group.Versions[0]
		if g.Name == wanted && wanted != "" {
			group.TypeMeta = typeMeta("APIGroup")
			return group
		}

		all.Groups = append(all.Groups, group)
	}

	if wanted != "" {
		return nil
	}

	if parts[0] == "api" {
		addrs := []metav1.ServerAddressByClientCIDR{{ClientCIDR: "0.0.0.0/0", ServerAddress: host}}
		return metav1.APIVersions{
			TypeMeta:                   metav1.TypeMeta{Kind: "APIVersions"},
			Versions:                   []string{"v1"},
			ServerAddressByClientCIDRs: addrs,
		}
	}

	return all
}

func typeMeta(kind string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: kind} }

func listResources(gv schema.GroupVersion, resources []apidiscoveryv2.APIResourceDiscovery) metav1.APIResourceList {
	list := metav1.APIResourceList{TypeMeta: typeMeta("APIResourceList"), GroupVersion: gv.String()}
	for _, r := range resources {
		namespaced := r.Scope == apidiscoveryv2.ScopeNamespace
		list.APIResources = append(list.APIResources, metav1.APIResource{
			Name:         r.Resource,
			SingularName: r.SingularResource,
			Namespaced:   namespaced,
			Kind:         r.ResponseKind.Kind,
			Verbs:        r.Verbs,
			ShortNames:   r.ShortNames,
			Categories:   r.Categories,
		})

		for _, sub := range r.Subresources {
			entry := metav1.APIResource{
				Name:       r.Resource + "/" + sub.Subresource,
				Namespaced: namespaced,
				Kind:       sub.ResponseKind.Kind,
				Verbs:      sub.Verbs,
			}
			if kind := sub.ResponseKind; kind.Group != gv.Group {
				entry.Group, entry.Version = kind.Group, kind.Version
			}

			list.APIResources = append(list.APIResources, entry)
		}
	}

	return list
}

// describeGroups keeps the order of the catalog, by which kubectl decides what a short name means.
func describeGroups(catalog kube.Catalog) (groups []apidiscoveryv2.APIGroupDiscovery) {
	resources := map[string]map[string][]apidiscoveryv2.APIResourceDiscovery{}
	for _, t := range catalog {
		if resources[t.Group] == nil {
			resources[t.Group] = map[string][]apidiscoveryv2.APIResourceDiscovery{}
			groups = append(groups, apidiscoveryv2.APIGroupDiscovery{ObjectMeta: metav1.ObjectMeta{Name: t.Group}})
		}
		resources[t.Group][t.Version] = append(resources[t.Group][t.Version], describeResource(t))
	}

	for i, g := range groups {
		versions := slices.SortedFunc(maps.Keys(resources[g.Name]), kubeversion.CompareKubeAwareVersionStrings)
		for _, v := range slices.Backward(versions) {
			groups[i].Versions = append(groups[i].Versions, apidiscoveryv2.APIVersionDiscovery{
				Version: v, Resources: resources[g.Name][v], Freshness: apidiscoveryv2.DiscoveryFreshnessCurrent,
			})
		}
	}

	return groups
}

func describeResource(t *kube.Type) apidiscoveryv2.APIResourceDiscovery {
	r := apidiscoveryv2.APIResourceDiscovery{
		Resource:         t.Plural,
		SingularResource: t.Singular,
		ResponseKind:     new(metav1.GroupVersionKind(t.GroupVersionKind)),
		Scope:            apidiscoveryv2.ScopeCluster,
		Verbs:            t.Verbs(),
		ShortNames:       t.ShortNames,
		Categories:       t.Categories,
	}
	if t.Namespaced {
		r.Scope = apidiscoveryv2.ScopeNamespace
	}

	for _, name := range slices.Sorted(maps.Keys(t.Subresources)) {
		sub := t.Subresources[name]
		kind := cmp.Or(sub.Posted, t).GroupVersionKind

		kind.Kind = cmp.Or(sub.Kind, kind.Kind)
		if sub.Scale != nil {
			kind = scaleType.GroupVersionKind
		}

		r.Subresources = append(r.Subresources, apidiscoveryv2.APISubresourceDiscovery{
			Subresource:  name,
			ResponseKind: new(metav1.GroupVersionKind(kind)),
			Verbs:        verbsOf(sub),
		})
	}

	return r
}
