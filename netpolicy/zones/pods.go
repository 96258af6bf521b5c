package zones

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// podIndex maps addresses to pods.
type podIndex struct {
	pods   map[string]clusterparts.Pod
	owners map[netip.Addr]string // the pod that claimed the address last
}

func newPodIndex() *podIndex {
	return &podIndex{map[string]clusterparts.Pod{}, map[netip.Addr]string{}}
}

// zoneOfOwner returns the zone of the pod that owns a, or 0.
func (r *podIndex) zoneOfOwner(m *definition, a netip.Addr) int {
	p, ok := r.pods[r.owners[a]]
	if !ok {
		return 0
	}
	return m.zoneOfPod(&p)
}

// indexPod adds or replaces a pod. Finished and host-network pods own no addresses.
func (r *podIndex) indexPod(p clusterparts.Pod) {
	key := p.Key()
	had := r.pods[key].Addrs

	addrs := make([]netip.Addr, 0, len(p.Addrs))
	if !p.Finished && !p.HostNetwork {
		for _, a := range p.Addrs {
			addrs = append(addrs, a.Unmap())
		}
	}

	p = clusterparts.Pod{Namespace: p.Namespace, Name: p.Name, Labels: maps.Clone(p.Labels), Addrs: addrs}
	for _, a := range had {
		if r.owners[a] == key && !slices.Contains(addrs, a) {
			delete(r.owners, a)
		}
	}

	for _, a := range addrs {
		if _, taken := r.owners[a]; !taken || !slices.Contains(had, a) {
			// A late update of the previous owner does not take it back.
			r.owners[a] = key
		}
	}

	r.pods[key] = p
}

func (r *podIndex) unindexPod(key string) {
	for _, a := range r.pods[key].Addrs {
		if r.owners[a] == key {
			delete(r.owners, a)
		}
	}
	delete(r.pods, key)
}
