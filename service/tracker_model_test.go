package service

import (
	"fmt"
	"maps"
	"math/rand"
	"net/netip"
	"reflect"
	"slices"
	"sort"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// trackerModel holds a tracker's input in plain maps, and derives the expected output naively.
type trackerModel struct {
	needNode bool
	hidden   map[string]bool // namespaces that are required but missing
	services map[string]clusterparts.Service
	pods     map[string]clusterparts.Pod
	nodes    map[string]clusterparts.Node
	manual   map[string]clusterparts.EndpointSlice
}

func newTrackerModel() *trackerModel {
	return &trackerModel{
		hidden:   map[string]bool{},
		services: map[string]clusterparts.Service{},
		pods:     map[string]clusterparts.Pod{},
		nodes:    map[string]clusterparts.Node{},
		manual:   map[string]clusterparts.EndpointSlice{},
	}
}

// endpoints independently computes a service's endpoints, as lines of text with family and ports.
func (w *trackerModel) endpoints(s clusterparts.Service) []string {
	var out []string
	if s.ExternalName != "" || len(s.Selector) == 0 {
		return nil
	}

	v4, v6 := slices.Contains(s.Families, clusterparts.IPv4), slices.Contains(s.Families, clusterparts.IPv6)
	for _, a := range s.VIPs {
		v4, v6 = v4 || a.Is4(), v6 || a.Is6()
	}

	for _, p := range w.pods {
		match := p.Namespace == s.Namespace && !p.Finished
		for k, v := range s.Selector {
			got, has := p.Labels[k]
			match = match && has && got == v
		}

		node, known := w.nodes[p.Node]
		if w.needNode && !known && !s.PublishNotReady {
			match = false
		}
		if !match {
			continue
		}

		var ports []string
		for _, sp := range s.Ports {
			proto, port := string(sp.Protocol), sp.TargetPort
			if proto == "" {
				proto = "TCP"
			}
			if port == 0 && sp.TargetName == "" {
				port = sp.Port
			}

			if port == 0 {
				for _, pp := range p.Ports {
					pproto := string(pp.Protocol)
					if pproto == "" {
						pproto = "TCP"
					}
					if pp.Name == sp.TargetName && pproto == proto && port == 0 {
						port = pp.Port
					}
				}

				if port == 0 {
					continue
				}
			}

			ports = append(ports, fmt.Sprintf("%s:%s:%d:%s", sp.Name, proto, port, sp.AppProtocol))
		}

		for i, a := range p.Addrs {
			if (v4 || v6) && (a.Is4() && !v4 || a.Is6() && !v6) ||
				!v4 && !v6 && i > 0 && s.FamilyPolicy == clusterparts.SingleStack {
				continue
			}

			e := clusterparts.Endpoint{Addr: a, Node: p.Node, Zone: node.Labels[clusterparts.LabelZone], Pod: p.Name,
				Serving: p.Ready, Terminating: p.Terminating, Ready: s.PublishNotReady || p.Ready && !p.Terminating}
			if p.Subdomain == s.Name {
				e.Hostname = p.Hostname
			}

			if e.Ready {
				auto := s.Annotations["service.kubernetes.io/topology-mode"] == "Auto"
				if s.Distribution != "" && !auto && e.Zone != "" {
					e.ForZones = []string{e.Zone}
				}
				if s.Distribution == clusterparts.PreferSameNode && !auto && e.Node != "" {
					e.ForNodes = []string{e.Node}
				}
			}

			out = append(out, formatEndpoint(ports, a.Is6(), e))
		}
	}

	sort.Strings(out)
	return out
}

func formatEndpoint(ports []string, ipv6 bool, e clusterparts.Endpoint) string {
	return fmt.Sprintf("v6=%v ports=%v %s host=%q node=%q zone=%q pod=%s r=%v s=%v t=%v nodes=%v zones=%v",
		ipv6, ports, e.Addr,
		e.Hostname, e.Node, e.Zone, e.Pod, e.Ready, e.Serving, e.Terminating, e.ForNodes, e.ForZones)
}

// check compares all of the tracker's output with the model.
func (w *trackerModel) check(t interface{ Fatalf(string, ...any) }, tr *Tracker) {
	generated := map[string]clusterparts.EndpointSlice{}
	seen := 0
	for key, want := range w.services {
		got, ok := tr.services.Get(key)
		if w.hidden[want.Namespace] {
			if ok {
				t.Fatalf("service %s is given out without its namespace", key)
			}
			continue
		}

		seen++
		if !ok {
			t.Fatalf("service %s is not given out", key)
		}

		var hand, lines []string
		families := map[bool]int{}
		for _, sl := range got.Slices {
			if sl.Service != want.Name || sl.Namespace != want.Namespace {
				t.Fatalf("service %s has a slice of %s/%s", key, sl.Namespace, sl.Service)
			}

			if sl.ManagedBy != ManagedBy {
				hand = append(hand, sl.Name)
				if !reflect.DeepEqual(*sl, w.manual[sl.Key()]) {
					t.Fatalf("slice %s was touched: %+v", sl.Name, *sl)
				}
				continue
			}

			if _, twice := generated[sl.Key()]; twice {
				t.Fatalf("slice %s twice", sl.Key())
			}

			generated[sl.Key()] = *sl
			if len(sl.Endpoints) > tr.cfg.MaxPerSlice {
				t.Fatalf("slice %s has %d endpoints", sl.Name, len(sl.Endpoints))
			}

			families[sl.IPv6]++
			var ports []string
			for _, p := range sl.Ports {
				ports = append(ports, fmt.Sprintf("%s:%s:%d:%s", p.Name, p.Protocol, p.Port, p.AppProtocol))
			}

			for _, e := range sl.Endpoints {
				lines = append(lines, formatEndpoint(ports, sl.IPv6, e))
			}

			labels := maps.Clone(want.Labels)
			if labels == nil {
				labels = clusterparts.Labels{}
			}
			if want.Headless {
				labels["service.kubernetes.io/headless"] = ""
			}
			if !maps.Equal(labels, sl.Labels) {
				t.Fatalf("slice %s has labels %v, want %v", sl.Name, sl.Labels, labels)
			}

			if len(sl.Endpoints) == 0 && (families[sl.IPv6] > 1 || len(sl.Ports) > 0) {
				t.Fatalf("slice %s is empty and no placeholder", sl.Name)
			}
		}

		sort.Strings(lines)
		if expect := w.endpoints(want); !slices.Equal(lines, expect) {
			t.Fatalf("service %s:\n got %s\nwant %s",
				key, strings.Join(lines, "\n     "), strings.Join(expect, "\n     "))
		}

		if want.ExternalName == "" && len(want.Selector) > 0 {
			for _, f := range want.Families {
				if families[f == clusterparts.IPv6] == 0 {
					t.Fatalf("service %s has no slice of %s", key, f)
				}
			}

			for _, a := range want.VIPs {
				if families[a.Is6()] == 0 {
					t.Fatalf("service %s has no slice of the family of %s", key, a)
				}
			}

			if len(families) == 0 {
				t.Fatalf("service %s has no slice", key)
			}
		} else if len(families) > 0 {
			t.Fatalf("service %s has slices without a selector", key)
		}

		var wantHand []string
		for _, h := range w.manual {
			if h.Namespace == want.Namespace && h.Service == want.Name && want.ExternalName == "" {
				wantHand = append(wantHand, h.Name)
			}
		}

		sort.Strings(wantHand)
		if !slices.Equal(hand, wantHand) {
			t.Fatalf("service %s has slices by hand %v, want %v", key, hand, wantHand)
		}

		got.Slices = nil
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("service %s is %+v, want %+v", key, got, want)
		}
	}

	if n := tr.services.Len(); n != seen {
		t.Fatalf("%d services given out, want %d", n, seen)
	}
	if n := tr.slices.Len(); n != len(generated) {
		t.Fatalf("%d slices given out, want %d", n, len(generated))
	}

	endpoints := 0
	for key, want := range generated {
		got, _ := tr.slices.Get(key)
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("slice %s is given out in two forms:\n%+v\n%+v", key, got, want)
		}
		endpoints += len(want.Endpoints)
	}

	st := tr.Stats()
	if st.Services != len(w.services) || st.Pods != len(w.pods) || st.Nodes != len(w.nodes) ||
		st.Slices != len(generated) || st.Endpoints != endpoints {
		t.Fatalf("stats %+v, want %d services, %d pods, %d nodes, %d slices, %d endpoints", st, len(w.services),
			len(w.pods), len(w.nodes), len(generated), endpoints)
	}
}

func pick[T any](r *rand.Rand, l ...T) T { return l[r.Intn(len(l))] }

func randomService(r *rand.Rand, name string) clusterparts.Service {
	s := clusterparts.Service{Namespace: pick(r, "a", "b"), Name: name, PublishNotReady: r.Intn(5) == 0,
		Distribution: pick(r, "", "", clusterparts.PreferSameZone, clusterparts.PreferSameNode)}
	v4, v6 := netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("fd00::1")
	switch r.Intn(6) {
	case 0:
		s.VIPs = []netip.Addr{v4, v6}
	case 1:
		s.VIPs = []netip.Addr{v6}
	case 2:
		s.Headless = true
		s.Families = pick(r, nil, []clusterparts.Family{clusterparts.IPv6}, []clusterparts.Family{
			clusterparts.IPv4, clusterparts.IPv6,
		})
	default:
		s.VIPs = []netip.Addr{v4}
	}

	if r.Intn(3) == 0 {
		s.Labels = clusterparts.Labels{"team": pick(r, "x", "y")}
	}
	if s.Headless && len(s.Families) == 0 {
		s.FamilyPolicy = pick(r, "", clusterparts.SingleStack, clusterparts.PreferDualStack)
	}
	if r.Intn(10) == 0 {
		s.Annotations = map[string]string{"service.kubernetes.io/topology-mode": "Auto"}
	}

	switch r.Intn(10) {
	case 0: // by hand
	case 1:
		s.ExternalName, s.VIPs, s.Headless, s.Families, s.FamilyPolicy = "example.org", nil, false, nil, ""
	case 2:
		s.Selector = clusterparts.Labels{"app": pick(r, "0", "1", "2"), "tier": pick(r, "f", "b")}
	default:
		s.Selector = clusterparts.Labels{"app": pick(r, "0", "1", "2")}
	}

	s.Ports = []clusterparts.ServicePort{
		{Name: "http", Port: 80, TargetPort: pick[uint16](r, 0, 8080), AppProtocol: pick(r, "", "h2c")},
	}
	if r.Intn(2) == 0 {
		s.Ports = append(s.Ports, clusterparts.ServicePort{
			Name:       "dns",
			Protocol:   clusterparts.UDP,
			Port:       53,
			TargetName: pick(r, "dns", "other"),
		})
	}

	if r.Intn(4) == 0 {
		s.Ports = s.Ports[1:]
		if len(s.Ports) == 0 {
			s.Ports = []clusterparts.ServicePort{{Port: 1, TargetName: "dns", Protocol: clusterparts.UDP}}
		}
	}

	return s
}

func randomPod(r *rand.Rand, i int) clusterparts.Pod {
	p := clusterparts.Pod{
		Namespace: pick(r, "a", "b"),
		Name:      fmt.Sprintf("p%d", i),
		Node:      pick(r, "", "n0", "n1", "n2", "n3"),
		Labels: clusterparts.Labels{
			"app":  pick(r, "0", "1", "2"),
			"tier": pick(r, "f", "b"),
			"name": fmt.Sprint(i),
		},
		Ready:       r.Intn(3) > 0,
		Terminating: r.Intn(4) == 0,
		Finished:    r.Intn(10) == 0,
	}
	if r.Intn(10) > 0 {
		p.Addrs = append(p.Addrs, netip.AddrFrom4([4]byte{10, 0, byte(r.Intn(2)), byte(i)}))
	}

	if r.Intn(2) == 0 {
		p.Addrs = append(p.Addrs, netip.MustParseAddr(fmt.Sprintf("fd00:1::%x", i+1)))
	}
	if r.Intn(2) == 0 {
		p.Ports = []clusterparts.PodPort{{Name: "dns", Protocol: clusterparts.UDP, Port: pick[uint16](r, 53, 5353)}}
	}
	if r.Intn(4) == 0 {
		p.Hostname, p.Subdomain = "h", pick(r, "s0", "s1")
	}

	return p
}

func randomSlice(r *rand.Rand, name string) clusterparts.EndpointSlice {
	s := clusterparts.EndpointSlice{Namespace: "a", Name: name, Service: pick(r, "s0", "s1", "s2"), ManagedBy: "me",
		Ports: []clusterparts.EndpointPort{{Name: "http", Protocol: clusterparts.TCP, Port: 80}}}
	for i := range r.Intn(3) {
		s.Endpoints = append(s.Endpoints, clusterparts.Endpoint{
			Addr:    netip.AddrFrom4([4]byte{192, 168, 0, byte(i)}),
			Ready:   true,
			Serving: true,
		})
	}

	return s
}

// TestAgainstOracle compares the tracker's output with the model after each random change.
func TestAgainstOracle(t *testing.T) {
	for seed := range scale.Seeds(t, 150) {
		r := rand.New(rand.NewSource(int64(seed)))
		w := newTrackerModel()
		w.needNode = r.Intn(2) == 0
		needSpace := r.Intn(3) == 0

		tr, err := NewTracker(TrackerConfig{MaxPerSlice: 1 + r.Intn(6), NeedNode: w.needNode, NeedNamespace: needSpace})
		if err != nil {
			t.Fatal(err)
		}
		if needSpace {
			w.hidden["a"], w.hidden["b"] = true, true
		}

		early := r.Intn(60) // changes before the first Sync
		if r.Intn(2) == 0 {
			early = 0
		}

		given := map[*clusterparts.EndpointSlice]string{} // published slices and their contents at the time
		if early == 0 {
			tr.Sync(0)
		}

		for step := range 150 {
			var err error
			writes := tr.Stats().SliceWrites

			most := ^uint64(0) // limit on slice writes for this change
			switch r.Intn(13) {
			case 12:
				n := clusterparts.Namespace{Name: pick(r, "a", "b")}
				if r.Intn(4) > 0 {
					err = tr.SetNamespace(n)
					delete(w.hidden, n.Name)
				} else {
					err = tr.DeleteNamespace(n.Name)
					w.hidden[n.Name] = needSpace
				}
			case 0, 1:
				s := randomService(r, fmt.Sprintf("s%d", r.Intn(4)))
				w.services[s.Key()] = s
				err = tr.SetService(s)
			case 2:
				k := pick(r, "a/", "b/") + fmt.Sprintf("s%d", r.Intn(4))
				delete(w.services, k)
				err = tr.DeleteService(k)
			case 3:
				n := clusterparts.Node{
					Name:   fmt.Sprintf("n%d", r.Intn(3)),
					Labels: clusterparts.Labels{clusterparts.LabelZone: pick(r, "", "z0", "z1")},
				}
				w.nodes[n.Name] = n
				err = tr.SetNode(n)
			case 4:
				k := fmt.Sprintf("n%d", r.Intn(3))
				delete(w.nodes, k)
				err = tr.DeleteNode(k)
			case 5:
				s := randomSlice(r, fmt.Sprintf("h%d", r.Intn(3)))
				w.manual[s.Key()] = s
				most, err = 0, tr.SetSlice(s)
			case 6:
				k := fmt.Sprintf("a/h%d", r.Intn(3))
				delete(w.manual, k)
				most, err = 0, tr.DeleteSlice(k)
			case 7, 8:
				k := pick(r, "a/", "b/") + fmt.Sprintf("p%d", r.Intn(20))
				most = w.maxSliceWrites(w.pods[k], clusterparts.Pod{})
				delete(w.pods, k)
				err = tr.DeletePod(k)
			default:
				p := randomPod(r, r.Intn(20))
				old, had := w.pods[p.Key()]
				if had && r.Intn(2) == 0 { // one flips its readiness
					p = old
					p.Ready = !p.Ready
				}
				most = w.maxSliceWrites(old, p)
				w.pods[p.Key()] = p
				err = tr.SetPod(p)
			}

			if err != nil {
				t.Fatalf("seed %d step %d: %v", seed, step, err)
			}

			if step < early {
				if tr.services.Len()+tr.slices.Len() > 0 {
					t.Fatalf("seed %d step %d: given out before Sync", seed, step)
				}
				continue
			}

			if step == early {
				tr.Sync(1)
			} else if got := tr.Stats().SliceWrites - writes; got > most {
				t.Fatalf("seed %d step %d: %d slices written, at most %d needed", seed, step, got, most)
			}

			w.check(fatal{t, fmt.Sprintf("seed %d step %d: ", seed, step)}, tr)
			for key := range w.services {
				s, _ := tr.services.Get(key)
				for _, sl := range s.Slices {
					if given[sl] == "" {
						given[sl] = fmt.Sprintf("%+v", *sl)
					}
				}
			}
		}

		for sl, was := range given {
			if now := fmt.Sprintf("%+v", *sl); now != was {
				t.Fatalf("seed %d: a slice that was given out has changed:\n%s\n%s", seed, was, now)
			}
		}
	}
}

// maxSliceWrites is how many slices a change of one pod may write: one for each service and family that it was in or is
// in, two where it moves from one group of ports to another.
func (w *trackerModel) maxSliceWrites(a, b clusterparts.Pod) uint64 {
	n := uint64(0)
	for _, s := range w.services {
		for _, family := range []string{"v6=false", "v6=true"} {
			groups := map[string]bool{}
			for _, p := range []clusterparts.Pod{a, b} {
				one := *w
				one.pods = map[string]clusterparts.Pod{"": p}
				for _, l := range one.endpoints(s) {
					if strings.HasPrefix(l, family) {
						groups[l[:strings.Index(l, "]")]] = true
					}
				}
			}

			n += uint64(len(groups))
		}

		if len(s.VIPs) == 0 && n > 0 {
			n++ // the placeholder's family is unspecified and may change
		}
	}

	return n
}

type fatal struct {
	t      *testing.T
	prefix string
}

func (f fatal) Fatalf(format string, args ...any) {
	f.t.Helper()
	f.t.Fatalf(f.prefix+format, args...)
}
