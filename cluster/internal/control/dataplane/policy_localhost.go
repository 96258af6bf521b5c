package dataplane

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// localhostPorts finds the ports at which the gateways may reach the localhost of this node's pods.
type localhostPorts struct {
	pods      map[string]identifiedPod     // by key
	exposures map[string]localhostExposure // by the policy's key
	changed   bool                         // since the last revision
}

// identifiedPod is a pod of this node that has workload.LabelPod.
type identifiedPod struct {
	identity clusterparts.Labels
	addrs    []netip.Addr
}

type localhostExposure struct {
	pod     string
	subject *clusterparts.Selector // tells the pod from a later one with its key
	port    uint16
}

func (l *localhostPorts) setPod(key string, p *workload.Pod, node string) {
	l.deletePod(key)
	if p.Status.Node != node || p.Finished() || p.Labels[workload.LabelPod] == "" {
		return
	}

	identity := clusterparts.Labels{workload.LabelPod: p.Labels[workload.LabelPod]}
	l.pods[key] = identifiedPod{identity, slices.Clone(p.Status.Addrs)}
	l.changed = true
}

func (l *localhostPorts) deletePod(key string) {
	if _, had := l.pods[key]; had {
		delete(l.pods, key)
		l.changed = true
	}
}

func (l *localhostPorts) setPolicy(p netpolicy.ClusterPolicy) {
	l.deletePolicy(p.Key())

	pod, isOfPod := strings.CutPrefix(p.Owner, schema.Pods)
	port, err := strconv.ParseUint(p.Annotations[schema.AnnotationLocalhost], 10, 16)
	if isOfPod && err == nil {
		l.exposures[p.Key()] = localhostExposure{pod, p.Subject.Pods, uint16(port)}
		l.changed = true
	}
}

func (l *localhostPorts) deletePolicy(key string) {
	if _, had := l.exposures[key]; had {
		delete(l.exposures, key)
		l.changed = true
	}
}

func (l *localhostPorts) list() map[netip.AddrPort]bool {
	ports := map[netip.AddrPort]bool{}
	for _, e := range l.exposures {
		pod := l.pods[e.pod]
		if !e.subject.Matches(pod.identity) {
			continue
		}

		for _, addr := range pod.addrs {
			ports[netip.AddrPortFrom(addr, e.port)] = true
		}
	}

	return ports
}

// reportLocalhostPorts is called before gatewaysChanged is reset.
func (f *policyFeeder) reportLocalhostPorts() {
	if f.SeeLocalhostPorts == nil || !f.localhost.changed && !f.gatewaysChanged {
		return
	}

	var gateways []netip.Addr
	for _, g := range f.gateways {
		gateways = append(gateways, g.pod.Addrs...)
	}
	slices.SortFunc(gateways, netip.Addr.Compare)

	f.localhost.changed = false
	f.SeeLocalhostPorts(f.localhost.list(), gateways)
}
