package service

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// namespace is the tracker's state for one namespace.
type namespace struct {
	name            string
	known           bool // SetNamespace was called for it
	services        map[string]*service
	pods            map[string]*pod
	labels          map[labelPair]*label                     // those of pods and selectors
	manual          map[string]*clusterparts.EndpointSlice   // manually managed slices, by name
	manualByService map[string][]*clusterparts.EndpointSlice // the same by service, sorted by name
	sliceNames      map[string]struct{}                      // of the slices that the tracker manages
	// slices of an earlier tracker, by name, until the first Sync.
	adoptable   map[string]*clusterparts.EndpointSlice
	lastNames   *podNames // for the next replica to share
	lastLabeled *pod      // the next replica gets its labels without looking them up
}

type labelPair struct{ key, value string }

// label is an interned label, and the index of the pods and services that use it.
type label struct {
	labelPair
	pods      []*pod
	selectors int        // number of selectors that contain it
	services  []*service // services indexed here; each is indexed under one label of its selector
}

// node is a node that was set, or that only pods refer to so far.
type node struct {
	name     string
	known    bool
	zone     string
	nodeHint []string // the hint ForNodes of its endpoints, shared by all
	zoneHint []string // the hint ForZones
	pods     []*pod
}

// pod is what the tracker stores of a pod. Pods are numerous, so it has no map and shares labels and nodes with other
// pods.
type pod struct {
	namespace *namespace
	name      string
	node      *node
	labels    []labelRef
	addrs     [2]netip.Addr // IPv4, IPv6
	names     *podNames     // nil without hostname, subdomain and ports
	endpoints []endpointRef // where its endpoints are

	ipv6First, ready, terminating, finished bool

	nodeIndex int32 // its index in node.pods
}

// labelRef is a label of a pod, with the pod's index in label.pods.
type labelRef struct {
	*label
	index int
}

// podNames holds the fields that only some pods have. It is immutable.
type podNames struct {
	hostname, subdomain string
	ports               []clusterparts.PodPort
}

// endpointRef is the position of an endpoint in a slice.
type endpointRef struct {
	slice *managedSlice
	index int
}

func (t *Tracker) ensureNamespace(name string) *namespace {
	sp := t.namespaces[name]
	if sp == nil {
		sp = &namespace{
			name:            name,
			services:        map[string]*service{},
			pods:            map[string]*pod{},
			labels:          map[labelPair]*label{},
			manual:          map[string]*clusterparts.EndpointSlice{},
			manualByService: map[string][]*clusterparts.EndpointSlice{},
			sliceNames:      map[string]struct{}{},
			adoptable:       map[string]*clusterparts.EndpointSlice{},
		}

		t.namespaces[name] = sp
	}

	return sp
}

func (t *Tracker) splitObjectKey(key string) (sp *namespace, name string) {
	prefix, name, ok := strings.Cut(key, "/")
	if !ok {
		return nil, ""
	}
	return t.namespaces[prefix], name
}

// pruneNamespace forgets a namespace that is empty.
func (t *Tracker) pruneNamespace(sp *namespace) {
	if len(sp.services)+len(sp.pods)+len(sp.manual)+len(sp.adoptable) == 0 && !sp.known {
		delete(t.namespaces, sp.name)
	}
}

func (t *Tracker) ensureNode(name string) *node {
	n := t.nodes[name]
	if n == nil {
		n = &node{name: name, nodeHint: []string{name}}
		t.nodes[name] = n
	}
	return n
}

func (n *node) setZone(zone string) {
	n.zone, n.zoneHint = zone, nil
	if zone != "" {
		n.zoneHint = []string{zone}
	}
}

func (t *Tracker) attachToNode(p *pod, name string) {
	if name == "" {
		return
	}
	n := t.ensureNode(name)
	p.node, p.nodeIndex = n, int32(len(n.pods))
	n.pods = append(n.pods, p)
}

func (t *Tracker) detachFromNode(p *pod) {
	n := p.node
	if n == nil {
		return
	}

	last := n.pods[len(n.pods)-1]
	n.pods[p.nodeIndex], last.nodeIndex = last, p.nodeIndex
	n.pods[len(n.pods)-1] = nil

	n.pods, p.node = n.pods[:len(n.pods)-1], nil
	if len(n.pods) == 0 && !n.known {
		delete(t.nodes, n.name)
	}
}

// internLabel returns the shared label, creating it if needed.
func (sp *namespace) internLabel(key, value string) *label {
	l := sp.labels[labelPair{key, value}]
	if l == nil {
		l = &label{labelPair: labelPair{key, value}}
		sp.labels[l.labelPair] = l
	}
	return l
}

// pruneLabel forgets a label that no pod or selector uses.
func (sp *namespace) pruneLabel(l *label) {
	if len(l.pods)+l.selectors == 0 {
		delete(sp.labels, l.labelPair)
	}
}

// setPodLabels updates a pod's labels and the index.
func (sp *namespace) setPodLabels(p *pod, new clusterparts.Labels) {
	if p.hasExactLabels(new) {
		return
	}

	old := p.labels
	p.labels = make([]labelRef, 0, len(new))
	if len(old) == 0 && sp.areLastLabels(new) {
		for _, l := range sp.lastLabeled.labels {
			p.labels = append(p.labels, labelRef{l.label, len(l.pods)})
			l.pods = append(l.pods, p)
		}
		return
	}

	sp.lastLabeled = p
	for k, v := range new {
		l := sp.internLabel(k, v)
		if i := slices.IndexFunc(old, func(t labelRef) bool { return t.label == l }); i >= 0 {
			p.labels = append(p.labels, old[i])
			continue
		}
		p.labels = append(p.labels, labelRef{l, len(l.pods)})
		l.pods = append(l.pods, p)
	}

	for _, t := range old {
		if !p.hasLabel(t.label) {
			t.unindexPod()
			sp.pruneLabel(t.label)
		}
	}
}

func (sp *namespace) areLastLabels(labels clusterparts.Labels) bool {
	return sp.lastLabeled != nil && sp.lastLabeled.hasExactLabels(labels)
}

func (p *pod) hasLabel(l *label) bool {
	return slices.ContainsFunc(p.labels, func(t labelRef) bool { return t.label == l })
}

// unindexPod removes the pod from label.pods and moves the last one into its place.
func (t labelRef) unindexPod() {
	end := len(t.pods) - 1
	last := t.pods[end]
	if end != t.index {
		i := slices.IndexFunc(last.labels, func(o labelRef) bool { return o.label == t.label })
		last.labels[i].index, t.pods[t.index] = t.index, last
	}
	t.pods[end] = nil
	t.label.pods = t.pods[:end]
}

// indexService indexes v under the label of its selector that has the fewest services, so that a label common to all
// pods of a namespace does not slow down their changes.
func (sp *namespace) indexService(v *service) {
	for _, k := range sortedKeys(v.Selector) {
		l := sp.internLabel(k, v.Selector[k])
		l.selectors++
		v.selector = append(v.selector, l)
		if v.indexLabel == nil || len(l.services) < len(v.indexLabel.services) {
			v.indexLabel = l
		}
	}

	if v.indexLabel != nil {
		v.indexLabel.services = append(v.indexLabel.services, v)
	}
}

func (sp *namespace) unindexService(v *service) {
	if l := v.indexLabel; l != nil {
		l.services = slices.DeleteFunc(l.services, func(o *service) bool { return o == v })
	}
	for _, l := range v.selector {
		l.selectors--
		sp.pruneLabel(l)
	}
	v.selector, v.indexLabel = nil, nil
}

// affectedServices lists the services that select p or have an endpoint for it, sorted by name.
func (p *pod) affectedServices() []*service {
	var all []*service
	for _, s := range p.endpoints {
		if !slices.Contains(all, s.slice.service) {
			all = append(all, s.slice.service)
		}
	}

	if !p.finished {
		for _, l := range p.labels {
			for _, v := range l.services {
				if v.selectsPod(p) && !slices.Contains(all, v) {
					all = append(all, v)
				}
			}
		}
	}

	slices.SortFunc(all, func(a, b *service) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func sortedPods(s iter.Seq[*pod]) []*pod {
	return slices.SortedFunc(s, func(a, b *pod) int {
		return cmp.Or(cmp.Compare(a.namespace.name, b.namespace.name), cmp.Compare(a.name, b.name))
	})
}
