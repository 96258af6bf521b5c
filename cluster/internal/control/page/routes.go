package page

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type pageRoute struct {
	Kind     string         `json:"kind"`
	Key      string         `json:"key"`
	Hosts    []string       `json:"hosts,omitempty"`
	Services []string       `json:"services,omitempty"`
	State    string         `json:"state"` // Served, Unserved, or Pending until a gateway has read it
	Problems []string       `json:"problems,omitempty"`
	Traffic  *usage.Traffic `json:"traffic,omitempty"`
}

func newPageRoute(kind, key string, hosts, services []string, generation int64, status workload.RouteStatus) pageRoute {
	clip := func(names []string) []string {
		slices.Sort(names)
		return clipDetails(slices.DeleteFunc(slices.Compact(names), func(name string) bool {
			return name == ""
		}), clipText)
	}

	r := pageRoute{
		Kind:     kind,
		Key:      key,
		Hosts:    clip(hosts),
		Services: clip(services),
		State:    "Unserved",
		Problems: status.Problems,
	}
	if status.Generation != generation {
		r.State = "Pending"
	} else if status.Serving {
		r.State = "Served"
	}

	return r
}

func (n *sources) listRoutes() (list pageList[pageRoute]) {
	if why := n.explainMissingReplica("routes"); why != "" {
		return unavailableList[pageRoute](why)
	}

	for row, err := range n.Tables.Routes.All(n.ctx, raftstore.Local()) {
		if err != nil {
			return unavailableList[pageRoute](err.Error())
		}
		r, services := &row.Value, []string{row.Value.Service}
		for _, p := range r.Paths {
			services = append(services, p.Service)
		}
		list.Items = append(list.Items, newPageRoute("Route", row.Key, r.Hosts, services, r.Generation, r.Status))
	}

	for row, err := range n.Tables.RouteObjects.All(n.ctx, raftstore.Local()) {
		if err != nil {
			return unavailableList[pageRoute](err.Error())
		}
		if o := &row.Value; routeResources[o.Kind] != "" {
			hosts, services := readRouteSpec(o.Spec)
			list.Items = append(list.Items,
				newPageRoute(o.Kind, o.Namespace+"/"+o.Name, hosts, services, o.Generation, o.Status))
		}
	}

	return list
}

// readRouteSpec takes that of an Ingress, or of a route of the Gateway API.
func readRouteSpec(data json.RawMessage) (hosts, services []string) {
	type backend struct{ Service struct{ Name string } }
	var spec struct {
		Hostnames      []string
		DefaultBackend backend
		Rules          []struct {
			Host        string
			HTTP        struct{ Paths []struct{ Backend backend } }
			BackendRefs []struct{ Name string }
		}
	}

	_ = json.Unmarshal(data, &spec) // its table has checked it
	hosts, services = spec.Hostnames, []string{spec.DefaultBackend.Service.Name}
	for _, rule := range spec.Rules {
		hosts = append(hosts, rule.Host)
		for _, p := range rule.HTTP.Paths {
			services = append(services, p.Backend.Service.Name)
		}
		for _, ref := range rule.BackendRefs {
			services = append(services, ref.Name)
		}
	}

	return hosts, services
}

// describeRoutes also returns the traffic of all, shown or not, once that is known.
func (s *snapshot) describeRoutes(q query) (_ pageList[pageRoute], total *usage.Traffic) {
	if !q.mayListAny(routeResources) {
		return forbiddenList[pageRoute](), nil
	} else if s.routes.Unavailable != "" {
		return s.routes, nil
	}

	all := keepIf(s.routes.Items, func(r *pageRoute) bool {
		return q.mayList(routeResources[r.Kind]) && q.covers(r.Key)
	})

	for i := range all {
		r := &all[i]
		r.Problems = clipDetails(r.Problems, clipText)
		if !q.hasLogin { // they may quote annotations
			r.Problems = nil
		}

		if s.traffic != nil {
			r.Traffic, total = new(s.traffic[r.Kind+"/"+r.Key]), cmp.Or(total, &usage.Traffic{})
			total.Requests += r.Traffic.Requests
			total.Errors += r.Traffic.Errors
		}
	}

	return newPageList(len(all), keepUrgent(all, maxShownRoutes, func(r pageRoute) bool {
		return r.State != "Served" || len(r.Problems) > 0
	})), total
}
