package dataplane

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// podForNetwork returns a pod as the trackers see it. One that shares its node's address has the node's ports instead
// of its own, and a second name for each, by which services find it that know only its number.
func podForNetwork(p *workload.Pod, mode state.NetworkMode) clusterparts.Pod {
	out := p.ForNetwork()
	if mode != state.SharedAddress {
		out.HostNetwork = p.HostNetwork && mode == state.Namespaces
		return out
	}

	out.HostNetwork, out.Ports = true, nil
	for i, port := range p.Ports[:min(len(p.Ports), len(p.Status.Ports))] {
		for _, name := range []string{port.Name, portAlias(port.Port, port.Protocol)} {
			if name != "" && workload.FindPort(out.Ports, name) < 0 {
				out.Ports = append(out.Ports, clusterparts.PodPort{
					Name:     name,
					Protocol: port.Protocol,
					Port:     p.Status.Ports[i],
				})
			}
		}
	}

	return out
}

func portAlias(port uint16, protocol clusterparts.Protocol) string {
	return "of-" + strconv.Itoa(int(port)) + "-" +
		map[clusterparts.Protocol]string{"": "t", "TCP": "t", "UDP": "u", "SCTP": "s"}[protocol]
}

// serviceForNetwork is the counterpart of podForNetwork.
func serviceForNetwork(s clusterparts.Service, mode state.NetworkMode) clusterparts.Service {
	if mode != state.SharedAddress || len(s.Selector) == 0 {
		return s
	}

	s.Ports = slices.Clone(s.Ports)
	for i := range s.Ports {
		if p := &s.Ports[i]; p.TargetName == "" {
			p.TargetName, p.TargetPort = portAlias(cmp.Or(p.TargetPort, p.Port), p.Protocol), 0
		}
	}

	return s
}
