package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// step is one change to a world, and Kubernetes' results after it.
type step struct {
	Set    []runtime.Object `json:"set,omitempty"`
	Delete string           `json:"delete,omitempty"` // "Pod shop/p1"

	// Slices are the endpoints of each service that the change concerned, by address type, ports and labels.
	Slices map[string]map[string][]string `json:"slices,omitempty"`

	// Uses are the routing decisions by node, service, port and address type: for the cluster IP, and for external and
	// internal traffic to any other addresses.
	Uses map[string][]string `json:"uses,omitempty"`
}

// worlds prints a random world, its changes, and the results of k8s.io/endpointslice and kube-proxy after each.
func worlds(out io.Writer, seed uint64) error {
	line := struct {
		Seed   uint64  `json:"seed"`
		Max    int32   `json:"max"` // endpoints per slice
		Steps  []step  `json:"steps"`
		Writes float64 `json:"writes"` // slice writes after the first step; a mean, because they depend on map order
	}{Seed: seed}

	const runs = 5
	for range runs {
		w := newWorld(seed)
		line.Max, line.Steps = w.max, nil
		before := map[string]map[string][]string{}
		for i := range 9 {
			s := w.change(i == 0)
			from := w.writes
			if err := w.reconcile(); err != nil {
				return err
			}

			if i > 0 {
				line.Writes += float64(w.writes - from)
			}

			after := w.groups()
			s.Slices = map[string]map[string][]string{}
			for key, groups := range after {
				if !maps.EqualFunc(before[key], groups, slices.Equal) {
					s.Slices[key] = groups
				}
			}

			before = after
			if i%4 == 0 {
				s.Uses = w.uses()
			}

			line.Steps = append(line.Steps, s)
		}
	}

	line.Writes /= runs
	return json.NewEncoder(out).Encode(line)
}

// world is a cluster's services and all that their endpoints depend on, as the API server stores it.
type world struct {
	*draw
	max      int32
	primary  v1.IPFamily // the cluster's default for services
	services map[string]*v1.Service
	pods     map[string]*v1.Pod
	nodes    map[string]*v1.Node
	byHand   []*discovery.EndpointSlice
	addrs    int // given out so far

	slices map[string]*discovery.EndpointSlice // that the reconciler has written, by name
	writes int
}

func newWorld(seed uint64) *world {
	w := &world{
		draw:     &draw{Rand: rand.New(rand.NewPCG(seed, 1))},
		primary:  v1.IPv4Protocol,
		services: map[string]*v1.Service{},
		pods:     map[string]*v1.Pod{},
		nodes:    map[string]*v1.Node{},
		slices:   map[string]*discovery.EndpointSlice{},
	}

	w.max = one[int32](w.draw, 1, 2, 3, 4, 100)
	if w.chance(15) {
		w.primary = v1.IPv6Protocol
	}

	return w
}

// change changes one object, or makes the first ones.
func (w *world) change(first bool) (s step) {
	set := func(o runtime.Object) { s.Set = append(s.Set, o) }
	if first {
		for i := range 2 + w.IntN(3) {
			set(w.setNode(i))
		}

		for i := range 1 + w.IntN(2) {
			set(w.setService(i))
		}

		for range 2 + w.IntN(12) {
			set(w.newPod())
		}

		if w.chance(20) {
			set(w.handmade())
		}

		return s
	}

	pods := slices.Sorted(maps.Keys(w.pods))
	switch n := w.IntN(20); {
	case n < 2:
		set(w.setService(w.IntN(3)))
	case n == 2:
		set(w.setNode(w.IntN(4)))
	case n == 3 && len(w.nodes) > 0:
		name := one(w.draw, slices.Sorted(maps.Keys(w.nodes))...)
		delete(w.nodes, name)
		s.Delete = "Node " + name
	case n < 8 || len(pods) == 0:
		set(w.newPod())
	case n < 10:
		name := one(w.draw, pods...)
		delete(w.pods, name)
		s.Delete = "Pod " + name
	default:
		set(w.changePod(one(w.draw, pods...)))
	}

	return s
}

func (w *world) setNode(i int) *v1.Node {
	n := &v1.Node{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Node"},
		ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("n", i)},
	}
	if w.chance(80) {
		n.Labels = map[string]string{v1.LabelTopologyZone: one(w.draw, "a", "b")}
	}
	w.nodes[n.Name] = n
	return n
}

// handmade generates a manually managed slice.
func (w *world) handmade() *discovery.EndpointSlice {
	s := &discovery.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "shop",
			Name:      "by-hand",
			Labels:    map[string]string{discovery.LabelServiceName: "s0"},
		},
		AddressType: discovery.AddressTypeIPv4,
		Ports:       []discovery.EndpointPort{{Name: new("http"), Protocol: new(v1.ProtocolTCP), Port: new(int32(99))}},
	}

	for i := range 1 + w.IntN(3) {
		e := discovery.Endpoint{
			Addresses: []string{fmt.Sprint("192.0.2.", i+1)},
			NodeName:  some(w.draw, 60, one(w.draw, "n0", "n1")),
		}
		e.Conditions = discovery.EndpointConditions{
			Ready:       some(w.draw, 50, w.chance(60)),
			Serving:     some(w.draw, 50, w.chance(60)),
			Terminating: some(w.draw, 50, w.chance(50)),
		}

		if w.chance(70) {
			e.Hints = &discovery.EndpointHints{ForZones: []discovery.ForZone{{Name: "a"}, {Name: "b"}}[w.IntN(3):]}
			if w.chance(50) {
				e.Hints.ForNodes = []discovery.ForNode{{Name: one(w.draw, "n0", "n1")}}
			}
		}

		s.Endpoints = append(s.Endpoints, e)
	}

	w.byHand = append(w.byHand, s)
	return s
}

// setService creates service i or changes its mutable fields, and returns it without defaults applied.
func (w *world) setService(i int) *v1.Service {
	name := fmt.Sprint("s", i)
	s := &v1.Service{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Service"},
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name, UID: types.UID(name)},
	}

	// An existing service keeps its immutable fields.
	old := w.services["shop/"+name]
	if old == nil {
		w.reach(&s.Spec, i)
	} else {
		o := old.DeepCopy().Spec
		s.Spec = v1.ServiceSpec{
			Type:           o.Type,
			ClusterIP:      o.ClusterIP,
			ClusterIPs:     o.ClusterIPs,
			IPFamilies:     o.IPFamilies,
			IPFamilyPolicy: o.IPFamilyPolicy,
			ExternalIPs:    o.ExternalIPs,
		}
	}

	if w.chance(30) {
		s.Labels = map[string]string{"team": one(w.draw, "x", "y")}
	}
	if w.chance(5) {
		// No node reports its capacity, so no hints are assigned.
		s.Annotations = map[string]string{v1.AnnotationTopologyMode: "Auto"}
	}

	// A service without a selector never gets one later.
	sp := &s.Spec
	sp.Selector = map[string]string{"app": one(w.draw, "a", "b")}
	if w.chance(20) {
		sp.Selector["tier"] = "x"
	}
	if old != nil && old.Spec.Selector == nil || old == nil && w.chance(7) {
		sp.Selector = nil
	}

	sp.PublishNotReadyAddresses = w.chance(15)
	sp.TrafficDistribution = some(w.draw, 50, one(w.draw, v1.ServiceTrafficDistributionPreferClose,
		v1.ServiceTrafficDistributionPreferSameZone, v1.ServiceTrafficDistributionPreferSameNode))

	sp.InternalTrafficPolicy = some(w.draw, 50,
		one(w.draw, v1.ServiceInternalTrafficPolicyCluster, v1.ServiceInternalTrafficPolicyLocal))
	if sp.Type == v1.ServiceTypeNodePort || len(sp.ExternalIPs) > 0 {
		sp.ExternalTrafficPolicy = one(w.draw, "", v1.ServiceExternalTrafficPolicyCluster,
			v1.ServiceExternalTrafficPolicyLocal)
	}

	// One or both ports, in either order. Only a headless service may have none.
	ports := []v1.ServicePort{
		{Name: "http", Port: 80, TargetPort: one(w.draw, intstr.IntOrString{}, intstr.FromInt32(8080), intstr.FromString("http"), intstr.FromString("http")), AppProtocol: some(w.draw, 10, "h2c")},
		{Name: "dns", Port: 53, Protocol: v1.ProtocolUDP, TargetPort: intstr.FromString("dns")},
	}
	sp.Ports = ports[:1+w.IntN(2)]
	switch {
	case w.chance(10):
		sp.Ports = ports[1:]
	case w.chance(10):
		slices.Reverse(sp.Ports)
	case w.chance(10) && sp.ClusterIP == v1.ClusterIPNone:
		sp.Ports = nil
	}

	if sp.Type == v1.ServiceTypeNodePort {
		for j := range sp.Ports {
			sp.Ports[j].NodePort = 30000 + 100*int32(i) + sp.Ports[j].Port
		}
	}

	w.services["shop/"+name] = w.storeService(s)
	return s
}

// reach generates the immutable fields of service i: how it is exposed, and its IP families.
func (w *world) reach(sp *v1.ServiceSpec, i int) {
	ips := map[v1.IPFamily]string{
		v1.IPv4Protocol: fmt.Sprint("10.96.0.", i+1),
		v1.IPv6Protocol: fmt.Sprint("fd00:96::", i+1),
	}

	other := v1.IPv6Protocol
	if w.primary == other {
		other = v1.IPv4Protocol
	}

	families := one(w.draw, []v1.IPFamily{w.primary}, []v1.IPFamily{w.primary}, []v1.IPFamily{other},
		[]v1.IPFamily{w.primary, other})
	if w.chance(30) {
		sp.ClusterIP = v1.ClusterIPNone
	} else {
		for _, f := range families {
			sp.ClusterIPs = append(sp.ClusterIPs, ips[f])
		}
		sp.ClusterIP = sp.ClusterIPs[0]
		if w.chance(40) {
			sp.Type = v1.ServiceTypeNodePort
		} else if w.chance(10) {
			sp.ExternalIPs = []string{ips[families[0]] + "9"}
		}
	}

	if len(families) == 2 {
		sp.IPFamilyPolicy = new(v1.IPFamilyPolicyRequireDualStack)
	}

	switch headless := sp.ClusterIP == v1.ClusterIPNone; {
	case headless && w.primary == v1.IPv6Protocol, w.chance(60):
		// A headless service without pods does not reveal the primary family.
		sp.IPFamilies = families
	case headless:
		sp.IPFamilyPolicy = nil
	}
}

func (w *world) newPod() *v1.Pod {
	w.draw.pods++
	name := fmt.Sprint("p", w.draw.pods)

	p := &v1.Pod{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "shop",
			Name:      name,
			Labels:    map[string]string{"app": one(w.draw, "a", "a", "b")},
		},
	}
	if w.chance(5) {
		p.Namespace = "lab" // a namespace without services
	}

	if w.chance(70) {
		p.Labels["tier"] = one(w.draw, "x", "y")
	}

	p.Spec.NodeName = one(w.draw, "n0", "n0", "n1", "n1", "n2", "n3")
	c := v1.Container{Name: "c"}
	if w.chance(80) {
		c.Ports = append(c.Ports, v1.ContainerPort{Name: "http", ContainerPort: one[int32](w.draw, 8000, 8000, 8001)})
	}

	if w.chance(60) {
		c.Ports = append(c.Ports, v1.ContainerPort{
			Name:          "dns",
			ContainerPort: 5353,
			Protocol:      one(w.draw, v1.ProtocolUDP, v1.ProtocolUDP, v1.ProtocolTCP),
		})
	}

	p.Spec.Containers = []v1.Container{c}
	if w.chance(5) {
		p.Spec.InitContainers = []v1.Container{
			{
				Name:          "side",
				RestartPolicy: some(w.draw, 70, v1.ContainerRestartPolicyAlways),
				Ports:         []v1.ContainerPort{{Name: "dns", ContainerPort: 5454, Protocol: v1.ProtocolUDP}},
			},
		}
	}

	if w.chance(15) {
		p.Spec.Hostname, p.Spec.Subdomain = name, one(w.draw, "s0", "s1")
	}

	w.status(p)
	w.storePod(p)
	return p
}

// status generates a pod's status and addresses.
func (w *world) status(p *v1.Pod) {
	p.Status = v1.PodStatus{
		Phase: v1.PodRunning,
		Conditions: []v1.PodCondition{
			{Type: v1.PodReady, Status: one(w.draw, v1.ConditionTrue, v1.ConditionTrue, v1.ConditionFalse)},
		},
	}
	if w.chance(10) {
		p.Status.Phase = v1.PodPending
		return
	}

	w.addrs++
	four, six := fmt.Sprint("10.0.0.", w.addrs), fmt.Sprint("fd00::", w.addrs)
	for _, name := range slices.Sorted(maps.Keys(w.pods)) { // a terminating pod's address may be reused
		o := w.pods[name]
		if o.DeletionTimestamp != nil && p.DeletionTimestamp == nil && len(o.Status.PodIPs) == 1 && w.chance(30) &&
			w.shares(o.Status.PodIP) == 1 {
			p.Status.PodIP = o.Status.PodIP
			return
		}
	}

	ips := []v1.PodIP{{IP: four}, {IP: six}}
	if w.primary == v1.IPv6Protocol {
		slices.Reverse(ips)
	}

	p.Status.PodIP = ips[0].IP
	if w.chance(50) {
		p.Status.PodIPs = ips
	}
}

func (w *world) shares(ip string) (n int) {
	for _, p := range w.pods {
		if p.Status.PodIP == ip {
			n++
		}
	}
	return n
}

func (w *world) changePod(key string) *v1.Pod {
	p := w.pods[key].DeepCopy()
	switch n := w.IntN(10); {
	case n < 4:
		for i := range p.Status.Conditions {
			c := &p.Status.Conditions[i]
			c.Status = map[v1.ConditionStatus]v1.ConditionStatus{
				v1.ConditionTrue:  v1.ConditionFalse,
				v1.ConditionFalse: v1.ConditionTrue,
			}[c.Status]
		}
	case n < 7 && w.shares(p.Status.PodIP) < 2: // which of two terminating pods wins is unspecified
		p.DeletionTimestamp = &metav1.Time{Time: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
	case n < 8:
		p.Status.Phase = one(w.draw, v1.PodSucceeded, v1.PodFailed)
	case n < 9 && len(p.Status.PodIPs) == 0:
		w.status(p)
	default:
		p.Labels["app"] = one(w.draw, "a", "b")
	}

	w.storePod(p)
	return p
}

// text formats an endpoint on one line, with hints and conditions abbreviated to their first letters.
func text(e *discovery.Endpoint) string {
	t := []string{e.Addresses[0], "of " + e.TargetRef.Name}
	say := func(what string, v *string) {
		if v != nil && *v != "" {
			t = append(t, what+*v)
		}
	}

	say("on ", e.NodeName)
	say("in ", e.Zone)
	say("called ", e.Hostname)

	for _, c := range []struct {
		name string
		is   *bool
	}{{"ready", e.Conditions.Ready}, {"serving", e.Conditions.Serving}, {"terminating", e.Conditions.Terminating}} {
		if *c.is {
			t = append(t, c.name)
		}
	}

	if e.Hints != nil {
		for _, n := range e.Hints.ForNodes {
			t = append(t, "for node "+n.Name)
		}
		for _, z := range e.Hints.ForZones {
			t = append(t, "for zone "+z.Name)
		}
	}

	return strings.Join(t, ", ")
}

// groups returns the contents of the reconciler's slices, independent of their names and of how endpoints are
// distributed.
func (w *world) groups() map[string]map[string][]string {
	all := map[string]map[string][]string{}
	for _, s := range w.slices {
		var ports []string
		for _, p := range s.Ports {
			t := fmt.Sprintf("%s %s %d", *p.Name, *p.Protocol, *p.Port)
			if p.AppProtocol != nil {
				t += " " + *p.AppProtocol
			}
			ports = append(ports, t)
		}

		slices.Sort(ports)
		group := string(s.AddressType) + ": " + strings.Join(ports, ", ")
		for _, l := range slices.Sorted(maps.Keys(s.Labels)) {
			if l != discovery.LabelManagedBy && l != discovery.LabelServiceName {
				group += "; " + l + "=" + s.Labels[l]
			}
		}

		key := s.Namespace + "/" + s.Labels[discovery.LabelServiceName]
		if all[key] == nil {
			all[key] = map[string][]string{}
		}

		endpoints := append([]string{}, all[key][group]...)
		for i := range s.Endpoints {
			endpoints = append(endpoints, text(&s.Endpoints[i]))
		}

		slices.Sort(endpoints)
		all[key][group] = endpoints
	}

	return all
}
