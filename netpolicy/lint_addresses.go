package netpolicy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// This file finds policies that expect other addresses than packets have: a service's, or a host-network pod's own.

const (
	dnsPort = 53

	// maxServiceRangeBits is the size of kubeadm's default range for services. A larger block is probably meant to
	// cover pods too.
	maxServiceRangeBits = 20
)

// dnsServiceAddrs returns the VIPs of the services that have port 53.
func dnsServiceAddrs(services []clusterparts.Service) (addrs []netip.Addr) {
	for _, s := range services {
		for _, p := range s.Ports {
			if p.Port == dnsPort {
				addrs = append(addrs, s.VIPs...)
			}
		}
	}
	return addrs
}

// allowsDNSOnlyToService reports whether all egress rules of t that accept port 53 name only addresses of services.
func (l *linter) allowsDNSOnlyToService(t *policyStack) bool {
	for _, p := range slices.Concat(t.byTier[adminTier], t.byTier[standardTier]) {
		for i := range p.rules[dirEgress] {
			r := &p.rules[dirEgress][i]
			if r.action == Accept && l.mayMatchDNS(r) &&
				(r.anyPeer || slices.ContainsFunc(r.selections, l.reachesBeyondServices)) {
				return false
			}
		}
	}

	return true
}

// mayMatchDNS reports whether r matches port 53, by its number or by the name that a pod gives it.
func (l *linter) mayMatchDNS(r *compiledRule) bool {
	matches := func(p *podInfo) bool {
		return r.matchesPort(clusterparts.UDP, dnsPort, p) || r.matchesPort(clusterparts.TCP, dnsPort, p)
	}
	return matches(nil) || slices.ContainsFunc(l.dnsPods, matches)
}

// reachesBeyondServices is false for a block around a DNS service's VIP that contains no pod.
func (l *linter) reachesBeyondServices(q peerSelection) bool {
	if q.block == nil {
		return true
	}

	block := q.block.CIDR
	if block.Addr().BitLen()-block.Bits() > maxServiceRangeBits || !slices.ContainsFunc(l.dnsVIPs, block.Contains) {
		return true
	}

	for a := range l.s.addrs.All() {
		if block.Contains(netip.Addr(a)) {
			return true
		}
	}

	return false
}

// collectSpecialPods fills in hostPods and dnsPods.
func (l *linter) collectSpecialPods() {
	for _, p := range l.s.pods.All() {
		if p.pod.HostNetwork && !p.pod.Finished {
			l.hostPods = append(l.hostPods, p)
		}
		if slices.ContainsFunc(p.ports, func(q namedPort) bool { return q.port == dnsPort }) {
			l.dnsPods = append(l.dnsPods, p)
		}
	}
	slices.SortFunc(l.hostPods, func(p, q *podInfo) int { return strings.Compare(p.key, q.key) })
}

// lintHostNetwork reports the subject and each rule of p that names a host-network pod.
func (l *linter) lintHostNetwork(p *compiledPolicy) {
	if key := l.findNamedHostPod([]peerSelection{{pods: &p.subject}}, false); key != "" {
		l.addFinding(SelectsHostNetwork, key, p.policyRef(dirIngress))
	}

	for d := range numDirections {
		for i := range p.rules[d] {
			if p.rules[d][i].forUndecided {
				continue
			}
			if key := l.findNamedHostPod(p.rules[d][i].selections, d == dirIngress); key != "" {
				l.addFinding(SelectsHostNetwork, key, p.rules[d][i].ruleRef())
			}
		}
	}
}

// findNamedHostPod returns the key of a host-network pod that a selection names by its labels or, if byNamespace is
// set, by those of its namespace. It returns "" if there is none.
func (l *linter) findNamedHostPod(selections []peerSelection, byNamespace bool) string {
	for _, q := range selections {
		if q.pods == nil || len(q.pods.labels.Requirements()) == 0 &&
			(!byNamespace || len(q.pods.namespaces.Requirements()) == 0) {
			continue
		}

		for _, p := range l.hostPods {
			sp, _ := l.s.namespaces.Get(stringKey(p.pod.Namespace))
			if sp.isSelectedBy(q.pods) && q.pods.matchesLabels(p.pod.Labels) {
				return p.key
			}
		}
	}

	return ""
}
