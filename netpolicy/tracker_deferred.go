package netpolicy

import (
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// deferredPods are pods that a tracker has not indexed, because it has had no policy and nobody has asked for a
// snapshot. Many clusters stay that way, and such a pod takes a fraction of the time and memory.
type deferredPods struct {
	byNamespace map[string]map[string]*deferredPod
	count       int
	addressed   int // those that own an address
}

type deferredPod struct {
	labels clusterparts.Labels
	node   string
	addrs  []netip.Addr
	ports  []clusterparts.PodPort

	hostNetwork, ready, terminating, finished bool
}

// putPod reports whether it has kept the pod, which must be valid. If not, it has dropped the previous version.
func (d *deferredPods) putPod(p *clusterparts.Pod) bool {
	d.dropPod(p.Namespace, p.Name)
	if p.Hostname != "" || p.Subdomain != "" || p.Unread != nil {
		return false
	}
	if d.byNamespace[p.Namespace] == nil {
		d.byNamespace[p.Namespace] = map[string]*deferredPod{}
	}

	kept := &deferredPod{p.Labels, p.Node, p.Addrs, p.Ports, p.HostNetwork, p.Ready, p.Terminating, p.Finished}
	d.byNamespace[p.Namespace][p.Name] = kept
	d.countPod(kept, 1)
	return true
}

func (d *deferredPods) dropKey(key string) {
	namespace, name, _ := strings.Cut(key, "/")
	d.dropPod(namespace, name)
}

func (d *deferredPods) dropPod(namespace, name string) {
	if pods := d.byNamespace[namespace]; pods[name] != nil {
		d.countPod(pods[name], -1)
		delete(pods, name)
		if len(pods) == 0 {
			delete(d.byNamespace, namespace)
		}
	}
}

func (d *deferredPods) countPod(p *deferredPod, sign int) {
	d.count += sign
	if len(p.addrs) > 0 && !p.hostNetwork && !p.finished {
		d.addressed += sign
	}
}

// indexDeferredPods ends deferring for good. mu is held.
func (t *Tracker) indexDeferredPods() {
	if t.deferred == nil {
		return
	}

	for namespace, pods := range t.deferred.byNamespace {
		for name, p := range pods {
			builderOf(t).putPod(clusterparts.Pod{
				Namespace: namespace, Name: name, Labels: p.labels, Node: p.node, Addrs: p.addrs, Ports: p.ports,
				HostNetwork: p.hostNetwork, Ready: p.ready, Terminating: p.terminating, Finished: p.finished,
			})
		}
	}

	t.deferred, t.cached = nil, nil
}
