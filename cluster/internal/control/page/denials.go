package page

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// A matrix says only what is allowed. This file asks the policies about sample flows, to learn what denies the rest.

// sampleEnd stands for the pods of one set, or for a range of addresses.
type sampleEnd struct {
	sources, destinations []netip.Addr
	ports                 []clusterparts.PodPort
	isPod                 bool
}

// samplePods takes its source and destination from different pods, since no policy comes between a pod and itself.
func samplePods(v *view.View, keys []string) sampleEnd {
	if _, node, isGateway := strings.Cut(keys[0], "/gateway@"); isGateway { // a state.GatewayPod has no row
		row, _ := v.Nodes.Get(node)
		addrs := row.Value.Status.GatewayAddrs()
		return sampleEnd{sources: addrs, destinations: addrs, isPod: true}
	}

	first, hasFirst := v.Pods.Get(keys[0])
	last, hasLast := v.Pods.Get(keys[len(keys)-1])
	if !hasFirst || !hasLast {
		return sampleEnd{}
	}

	ports := last.Value.Ports[:min(len(last.Value.Ports), maxShownDetails)]
	return sampleEnd{first.Value.Status.Addrs, last.Value.Status.Addrs, ports, true}
}

func sampleRanges(all []netpolicy.Range) (samples []sampleEnd) {
	for _, r := range all[:min(len(all), maxShownDetails)] {
		addrs := []netip.Addr{r.Last}
		samples = append(samples, sampleEnd{sources: addrs, destinations: addrs})
	}
	return samples
}

// denial is one direction of a denied flow.
type denial struct {
	direction string
	step      netpolicy.Step
}

// findDenials returns the first reasons that deny flows between two groups. allowed has the ports of their cell.
func findDenials(p *netpolicy.Policies, from, to pageGroup, allowed []string) (found []denial) {
	note := func(d denial) {
		if !d.step.Allows() && len(found) < maxShownDetails && !slices.Contains(found, d) {
			found = append(found, d)
		}
	}

	others := sampleOtherPorts(allowed)
	for _, destination := range to.samples {
		ports := slices.Concat(destination.ports, others)
		for _, source := range from.samples {
			for _, decision := range decideSamples(p, source, destination, ports) {
				note(denial{"egress", decision.Egress})
				note(denial{"ingress", decision.Ingress})
			}
		}
	}

	return found
}

// sampleOtherPorts returns a port for each gap that the first allowed ranges, such as "50-60/UDP (IPv4)", may leave.
func sampleOtherPorts(allowed []string) []clusterparts.PodPort {
	ports := []clusterparts.PodPort{
		{Protocol: clusterparts.TCP, Port: 1}, {Protocol: clusterparts.UDP, Port: 1}, {Protocol: "other"},
	}

	for _, text := range allowed[:min(len(allowed), maxShownDetails)] {
		text, _, _ = strings.Cut(text, " ")
		span, protocol, _ := strings.Cut(text, "/")
		last, err := strconv.ParseUint(span[strings.Index(span, "-")+1:], 10, 16)
		if next := uint16(last + 1); err == nil && next != 0 {
			ports = append(ports, clusterparts.PodPort{Protocol: clusterparts.Protocol(protocol), Port: next})
		}
	}

	return ports
}

// decideSamples returns the denials of a flow to each port, in each family that both ends have.
func decideSamples(p *netpolicy.Policies, from, to sampleEnd, ports []clusterparts.PodPort) (all []netpolicy.Decision) {
	for _, source := range from.sources {
		i := slices.IndexFunc(to.destinations, func(addr netip.Addr) bool { return addr.Is4() == source.Is4() })
		if i < 0 {
			continue
		}

		for _, port := range ports {
			d := p.Allowed(netpolicy.Flow{
				Src:   netip.AddrPortFrom(source, 0),
				Dst:   netip.AddrPortFrom(to.destinations[i], port.Port),
				Proto: port.Protocol,
			})

			// A range may span the address of a pod, and the policies may not know a pod's address yet.
			isMeant := from.isPod == (d.Egress.Why != netpolicy.NotAPod) &&
				to.isPod == (d.Ingress.Why != netpolicy.NotAPod)
			if isMeant && !d.Allow {
				all = append(all, d)
			}
		}
	}

	return all
}

// noteDenials returns their indexes in Denials, to which it adds those that are new.
func (r *pageReach) noteDenials(all []denial) (indexes []int) {
	for _, d := range all {
		text := clipText(d.direction + ": " + d.step.String())
		if !slices.Contains(r.Denials, text) {
			r.Denials = append(r.Denials, text)
		}
		indexes = append(indexes, slices.Index(r.Denials, text))
	}

	slices.Sort(indexes)
	return slices.Compact(indexes)
}
