package zones

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// definition is the zones and rules of a firewall as the user gave them. It is also the JSON form.
type definition struct {
	Zones []Zone `json:"zones"`
	Rules []Rule `json:"rules,omitempty"`
}

// zoneIndex returns the index of a zone: 0 for Host, i+1 for Zones[i], none for an unknown name.
func (m *definition) zoneIndex(name string) int {
	if name == Host {
		return 0
	}
	if i := slices.IndexFunc(m.Zones, func(z Zone) bool { return z.Name == name }); i >= 0 {
		return i + 1
	}
	return none
}

// zoneName is the inverse of zoneIndex.
func (m *definition) zoneName(zone int) string {
	switch zone {
	case none:
		return ""
	case 0:
		return Host
	}
	return m.Zones[zone-1].Name
}

// longestPrefix returns the longest prefix that contains a, and its zone. The zone is none if no prefix does.
func (m *definition) longestPrefix(a netip.Addr) (zone int, longest netip.Prefix) {
	zone = none
	for i := range m.Zones {
		for _, p := range m.Zones[i].Prefixes {
			if p.Contains(a) && (zone == none || p.Bits() > longest.Bits()) {
				zone, longest = i+1, p
			}
		}
	}
	return zone, longest
}

// none is the index of a zone or rule that does not exist.
const none = -1

// canonicalCopy returns a deep copy in which equivalent values are equal.
func (m *definition) canonicalCopy() definition {
	c := definition{cloneOrNil(m.Zones), cloneOrNil(m.Rules)}
	for i := range c.Zones {
		z := &c.Zones[i]
		z.Interfaces, z.Prefixes, z.Within = cloneOrNil(z.Interfaces), cloneOrNil(z.Prefixes), cloneOrNil(z.Within)
		if z.Pods != nil {
			z.Pods = new(*z.Pods)
		}
	}

	for i := range c.Rules {
		ports := cloneOrNil(c.Rules[i].Ports)
		for j := range ports {
			ports[j] = ports[j].canonical()
		}
		c.Rules[i].Ports = ports
	}

	return c
}

// trustLevel returns the trust of a zone. Host is as trusted as the most trusted zone.
func (m *definition) trustLevel(zone int) int {
	if zone > 0 {
		return m.Zones[zone-1].Trust
	}
	return slices.MaxFunc(m.Zones, func(a, b Zone) int { return cmp.Compare(a.Trust, b.Trust) }).Trust
}

// zoneOfPod returns the first zone that selects p, or 0 if none does.
func (m *definition) zoneOfPod(p *clusterparts.Pod) int {
	labels := maps.Clone(p.Labels)
	if labels == nil {
		labels = clusterparts.Labels{}
	}
	labels[clusterparts.LabelNamespaceName] = p.Namespace
	return slices.IndexFunc(m.Zones, func(z Zone) bool { return z.Pods.Matches(labels) }) + 1
}

func (m *definition) zoneOfInterface(name string) int {
	i := slices.IndexFunc(m.Zones, func(z Zone) bool {
		return slices.ContainsFunc(z.Interfaces, func(i string) bool { return interfaceMatches(i, name) })
	})
	if i < 0 {
		return none
	}
	return i + 1
}

// mayArriveVia reports whether packets from a zone may arrive on an interface of the zone via.
func (m *definition) mayArriveVia(zone, via int) bool {
	return zone == via || zone > 0 && slices.Contains(m.Zones[zone-1].Within, m.zoneName(via))
}

// cloneOrNil copies s, and returns nil for an empty slice.
func cloneOrNil[T any](s []T) []T { return append([]T(nil), s...) }
