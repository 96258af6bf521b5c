package feed

import (
	"encoding/json"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// pod is what the index keeps of one that has a node.
type pod struct {
	*podSpec
	key, node       string
	finished, ready bool
	stop            workload.Stop
	addrs           []netip.Addr
	nodePorts       []uint16
	encoded         *[]byte // by cutDown; nil until a worker needs it
}

// podSpec is what the pods of one template share.
type podSpec struct {
	identity    *identity // nil until the pod is in the index
	labels      clusterparts.Labels
	names       []string // store keys
	ports       []clusterparts.PodPort
	service     string
	hostname    string // only if it counts for DNS
	hostNetwork bool
}

// identity stands for the pods that have the same namespace and labels. Selectors are matched against these, not
// against pods.
type identity struct {
	name, namespace string
	labels          clusterparts.Labels
	pods            set[*pod]
	latest          *podSpec
	isNamed         bool   // by a policy,
	namedAsOf       uint64 // as of this policyRev
}

func readPod(p *workload.Pod) any {
	s, spec := &p.Status, &podSpec{labels: p.Labels, ports: p.Ports, service: p.Service, hostNetwork: p.HostNetwork}
	if s.Node == "" {
		return nil
	}
	if p.Service == "" && p.Subdomain != "" && p.Hostname != "" { // in the form that workers of all versions read
		spec.service, spec.hostname = p.Subdomain, p.Hostname
	} else if p.HostnameInDNS {
		spec.hostname = p.Hostname
	}

	listNamedRows(p, func(key string) { spec.names = append(spec.names, key) })
	return &pod{
		podSpec:   spec,
		node:      s.Node,
		finished:  p.Finished(),
		ready:     s.Ready,
		stop:      s.Stop,
		addrs:     s.Addrs,
		nodePorts: s.Ports,
	}
}

// listNamedRows visits the store keys of what a pod needs to run.
func listNamedRows(p *workload.Pod, visit func(key string)) {
	visitNames := func(table string, names ...string) {
		for _, name := range names {
			if name != "" {
				visit(table + p.Namespace + "/" + name)
			}
		}
	}

	visitEnv := func(sources []workload.EnvSource) {
		for _, from := range sources {
			visitNames(schema.ConfigMaps, from.ConfigMap)
			visitNames(schema.Secrets, from.Secret)
		}
	}

	visit(templateKey(p))
	visitNames(schema.Claims, p.Claims...)
	visitNames(schema.Secrets, p.PullSecrets...)
	visitEnv(p.EnvFrom)

	for _, c := range slices.Concat(p.Init, p.Containers, p.Debug) {
		visitEnv(c.EnvFrom)
	}

	for _, v := range p.Volumes {
		if v.CSI != nil {
			visit(schema.CSIDrivers + v.CSI.Driver)
			visitNames(schema.Secrets, v.CSI.Secret)
		}
		for _, from := range v.Files {
			visitNames(schema.ConfigMaps, from.ConfigMap)
			visitNames(schema.Secrets, from.Secret)
		}
	}
}

// templateKey returns the store key of what a pod was made from: its set's revision, or its own manifest.
func templateKey(p *workload.Pod) string {
	if p.Origin.Kind != "" {
		return schema.Revisions + p.Owner + "|" + p.Origin.Template
	}
	return schema.ObjectKey(schema.Pods + p.Key())
}

func (a *podSpec) equalsSpec(b *podSpec) bool {
	return maps.Equal(a.labels, b.labels) && slices.Equal(a.names, b.names) && slices.Equal(a.ports, b.ports) &&
		a.service == b.service && a.hostname == b.hostname && a.hostNetwork == b.hostNetwork
}

func (p *pod) isOnNetwork() bool { return len(p.addrs) > 0 && !p.finished }

// cutDown returns what services, names and policies need of another node's pod.
func (p *pod) cutDown() []byte {
	if p.encoded == nil {
		encoded, _ := json.Marshal(&workload.Pod{ // plain fields
			Namespace:     p.identity.namespace,
			Name:          path.Base(p.key),
			Labels:        p.labels,
			Ports:         p.ports,
			Service:       p.service,
			HostNetwork:   p.hostNetwork,
			Hostname:      p.hostname,
			HostnameInDNS: p.hostname != "",
			Status: workload.PodStatus{
				Node:  p.node,
				Addrs: p.addrs,
				Ports: p.nodePorts,
				Ready: p.ready,
				Stop:  p.stop,
			},
		})

		p.encoded = &encoded
	}

	return *p.encoded
}

// setPod takes nil for a pod that is gone, or has no node.
func (x *Index) setPod(key string, now *pod) {
	p := x.pods[key]
	if p != nil && now != nil && p.node == now.node && p.finished == now.finished && p.equalsSpec(now.podSpec) {
		// Most changes.
		x.touchHolders(topicID{ownRows, p.node}, key)
		if p.ready != now.ready || p.stop != now.stop || !slices.Equal(p.addrs, now.addrs) ||
			!slices.Equal(p.nodePorts, now.nodePorts) {
			p.ready, p.stop, p.addrs, p.nodePorts, p.encoded = now.ready, now.stop, now.addrs, now.nodePorts, nil
			x.touchHolders(topicID{membersOf, p.identity.name}, key)
		}
		return
	}

	if p != nil {
		x.placePod(p, false)
		if now != nil && len(x.policies) > 0 && !maps.Equal(p.labels, now.labels) {
			x.policyRev = x.revision
		}
	}

	if now != nil {
		namespace, _, _ := strings.Cut(key[len(schema.Pods):], "/")
		now.key, now.podSpec = key, x.internSpec(namespace, now.podSpec)
		x.placePod(now, true)
	}

	if p != nil && len(p.identity.pods) == 0 {
		delete(x.identities, p.identity.name)
		x.placeIdentity(p.identity, false)
	}
}

func (x *Index) placePod(p *pod, isThere bool) {
	if isThere {
		x.pods[p.key], p.identity.pods[p] = p, struct{}{}
	} else {
		delete(x.pods, p.key)
		delete(p.identity.pods, p)
	}

	members := topicID{membersOf, p.identity.name}
	x.podsOn.setMember(p.node, p, isThere)
	x.markStale(topicID{ownRows, p.node}, topicID{ownServices, p.node}, topicID{ownPolicies, p.node}, members)
	x.touchHolders(topicID{ownRows, p.node}, p.key)
	if p.isOnNetwork() {
		x.touchHolders(members, p.key)
	}
}

// internSpec returns an equal spec that has its identity.
func (x *Index) internSpec(namespace string, spec *podSpec) *podSpec {
	text := []byte(namespace)
	for _, key := range slices.Sorted(maps.Keys(spec.labels)) {
		text = append(append(append(append(text, 0), key...), 0), spec.labels[key]...)
	}

	id := x.identities[string(text)]
	if id == nil {
		id = &identity{name: string(text), namespace: namespace, labels: spec.labels, pods: set[*pod]{}}
		x.identities[id.name] = id
		x.placeIdentity(id, true)
	}

	if id.latest == nil || !id.latest.equalsSpec(spec) {
		id.latest, spec.identity = spec, id
	}

	return id.latest
}

func (x *Index) placeIdentity(id *identity, isThere bool) {
	x.inhabitant.setMember(id.namespace, id, isThere)
	if len(x.topics) == 0 { // as while the index is loaded
		return
	}

	// The service kube-dns is also held without its namespace.
	if x.topics[topicID{servicesIn, id.namespace}] != nil || id.namespace == schema.SystemNamespace {
		for key := range x.services[id.namespace] {
			if s, ok := x.rows[key].(selector); ok && s.pods.Matches(id.labels) {
				x.markStale(topicID{oneRow, key})
			}
		}
	}

	x.markPoliciesStale(func(p *policy) bool { return x.namesIdentity(p, id) })
}

// Pod returns the pod with that key, or nil. It is at least as new as in any update.
func (x *Index) Pod(key string) *workload.Pod {
	row, _ := x.cfg.Pods.Get(key)
	return row.Value
}
