package clusterparts_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	cp "github.com/clusterparts/clusterparts"
)

// Generators of valid values, as the API server would store them.

var (
	nameGen   = rapid.StringMatching(`[a-z0-9]([-a-z0-9]{0,20}[a-z0-9])?`)
	domainGen = rapid.StringMatching(`[a-z0-9]{1,9}(\.[a-z0-9]{1,9}){0,3}`)
	keyGen    = rapid.StringMatching(`([a-z]{1,9}\.example/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,20}[A-Za-z0-9])?`)
	valueGen  = rapid.StringMatching(`([A-Za-z0-9]([-A-Za-z0-9_.]{0,20}[A-Za-z0-9])?)?`)
	portGen   = rapid.Uint16Range(1, 65535)
	protoGen  = rapid.SampledFrom([]cp.Protocol{cp.TCP, cp.UDP, cp.SCTP})
	v4Gen     = rapid.Custom(func(t *rapid.T) netip.Addr {
		return netip.AddrFrom4([4]byte{
			10, rapid.Byte().Draw(t, "b"), rapid.Byte().Draw(t, "c"), rapid.Byte().Draw(t, "d"),
		})
	})
	v6Gen = rapid.Custom(func(t *rapid.T) netip.Addr {
		a := [16]byte{0: 0xfd}
		copy(a[1:], rapid.SliceOfN(rapid.Byte(), 15, 15).Draw(t, "rest"))
		return netip.AddrFrom16(a)
	})
	addrGen   = rapid.OneOf(v4Gen, v6Gen)
	labelsGen = rapid.Custom(func(t *rapid.T) cp.Labels {
		if m := rapid.MapOfN(keyGen, valueGen, 0, 4).Draw(t, "labels"); len(m) > 0 {
			return m
		}
		return nil
	})
)

// drawSlice draws up to n values from g. An empty result is nil.
func drawSlice[T any](t *rapid.T, g *rapid.Generator[T], n int, label string) []T {
	if s := rapid.SliceOfN(g, 0, n).Draw(t, label); len(s) > 0 {
		return s
	}
	return nil
}

func drawOptional[T any](t *rapid.T, g *rapid.Generator[T], label string) (v T) {
	if rapid.Bool().Draw(t, label+"?") {
		v = g.Draw(t, label)
	}
	return v
}

var serviceGen = rapid.Custom(func(t *rapid.T) cp.Service {
	s := cp.Service{
		Namespace: nameGen.Draw(t, "namespace"), Name: nameGen.Draw(t, "name"), Labels: labelsGen.Draw(t, "labels"),
		Annotations: drawOptional(t, rapid.Just(map[string]string{"A/b": "any \" text"}), "annotations"),
		Type: rapid.SampledFrom([]cp.ServiceType{
			cp.TypeClusterIP, cp.TypeNodePort, cp.TypeLoadBalancer, cp.TypeExternalName,
		}).Draw(t, "type"),
		Selector: labelsGen.Draw(t, "selector"), PublishNotReady: rapid.Bool().Draw(t, "publish"),
		Affinity: time.Duration(drawOptional(t, rapid.IntRange(1, 86400), "affinity")) * time.Second,
		Distribution: rapid.SampledFrom([]cp.Distribution{
			"", cp.PreferSameNode, cp.PreferSameZone,
		}).Draw(t, "distribution"),
	}

	names := rapid.SliceOfNDistinct(nameGen, 1, 4, rapid.ID).Draw(t, "ports")
	for i, name := range names {
		p := cp.ServicePort{
			Name:        name,
			Protocol:    protoGen.Draw(t, "protocol"),
			Port:        uint16(1000*i) + 1 + rapid.Uint16Range(0, 900).Draw(t, "port"),
			AppProtocol: drawOptional(t, keyGen, "app"),
		}
		if rapid.Bool().Draw(t, "named") {
			p.TargetName = rapid.StringMatching(`[a-z][a-z0-9]{0,9}`).Draw(t, "target")
		} else {
			p.TargetPort = portGen.Draw(t, "target")
		}

		if s.Type == cp.TypeNodePort || s.Type == cp.TypeLoadBalancer {
			p.NodePort = uint16(30000 + i)
		}

		s.Ports = append(s.Ports, p)
	}

	s.Owner = drawOptional(t, rapid.Just("/apps/shop"), "owner")
	if s.Owner != "" {
		s.OwnerCreated = rapid.Uint64().Draw(t, "owner created")
	}

	if s.Type == cp.TypeExternalName {
		s.ExternalName = domainGen.Draw(t, "external")
		return s
	}

	s.InternalPolicy = rapid.SampledFrom([]cp.TrafficPolicy{cp.PolicyCluster, cp.PolicyLocal}).Draw(t, "internal")
	s.ExternalIPs = drawSlice(t, addrGen, 2, "external")
	if s.Type == cp.TypeClusterIP && rapid.Bool().Draw(t, "headless") {
		s.Headless = true
		s.Families = [][]cp.Family{nil, {cp.IPv6}, {cp.IPv6, cp.IPv4}}[rapid.IntRange(0, 2).Draw(t, "families")]
		if s.Selector == nil && s.Families == nil {
			s.Families = []cp.Family{cp.IPv4, cp.IPv6}
		}
	} else {
		s.VIPs = []netip.Addr{v4Gen.Draw(t, "vip4"), v6Gen.Draw(t, "vip6")}[:rapid.IntRange(0, 2).Draw(t, "vips")]
		s.Families = []cp.Family{cp.IPv4, cp.IPv6}[:len(s.VIPs)]
		if len(s.VIPs) == 0 {
			s.VIPs, s.Families = nil, nil
		}
	}

	s.FamilyPolicy = cp.SingleStack
	if len(s.Families) > 1 {
		s.FamilyPolicy = rapid.SampledFrom([]cp.FamilyPolicy{cp.PreferDualStack, cp.RequireDualStack}).Draw(t, "policy")
	}
	if s.Type != cp.TypeClusterIP || len(s.ExternalIPs) > 0 {
		s.ExternalPolicy = rapid.SampledFrom([]cp.TrafficPolicy{cp.PolicyCluster, cp.PolicyLocal}).Draw(t, "outside")
	}

	if s.Type == cp.TypeLoadBalancer {
		s.LoadBalancerIPs = drawSlice(t, addrGen, 2, "lb")
		s.LoadBalancerClass = drawOptional(t, keyGen, "class")

		s.RequestedLoadBalancerIP = drawOptional(t, rapid.Just("192.0.2.1"), "requested")
		s.NoNodePorts = rapid.Bool().Draw(t, "no node ports")
		for _, a := range drawSlice(t, addrGen, 2, "ranges") {
			p, err := a.Prefix(rapid.IntRange(0, a.BitLen()).Draw(t, "bits"))
			if err != nil {
				t.Fatal(err)
			}
			s.SourceRanges = append(s.SourceRanges, p)
		}

		if s.ExternalPolicy == cp.PolicyLocal {
			s.HealthCheckNodePort = drawOptional(t, portGen, "health")
		}
	}

	return s
})

var sliceGen = rapid.Custom(func(t *rapid.T) cp.EndpointSlice {
	s := cp.EndpointSlice{
		Namespace: nameGen.Draw(t, "namespace"),
		Name:      domainGen.Draw(t, "name"),
		Service:   nameGen.Draw(t, "service"),
		ManagedBy: drawOptional(t, valueGen, "manager"),
		Labels:    labelsGen.Draw(t, "labels"),
		IPv6:      rapid.Bool().Draw(t, "ipv6"),
	}

	for _, name := range drawSlice(t, nameGen, 3, "ports") {
		if !slices.ContainsFunc(s.Ports, func(p cp.EndpointPort) bool { return p.Name == name }) {
			s.Ports = append(s.Ports, cp.EndpointPort{
				Name:        name,
				Protocol:    protoGen.Draw(t, "protocol"),
				Port:        drawOptional(t, portGen, "port"),
				AppProtocol: drawOptional(t, keyGen, "app"),
			})
		}
	}

	family := v4Gen
	if s.IPv6 {
		family = v6Gen
	}

	for _, a := range rapid.SliceOfNDistinct(family, 0, 4, rapid.ID).Draw(t, "addresses") {
		s.Endpoints = append(s.Endpoints, cp.Endpoint{
			Addr:        a,
			Hostname:    drawOptional(t, nameGen, "hostname"),
			Node:        drawOptional(t, domainGen, "node"),
			Zone:        drawOptional(t, valueGen, "zone"),
			Pod:         drawOptional(t, domainGen, "pod"),
			Ready:       rapid.Bool().Draw(t, "ready"),
			Serving:     rapid.Bool().Draw(t, "serving"),
			Terminating: rapid.Bool().Draw(t, "terminating"),
			Weight:      drawOptional(t, rapid.Uint8Range(1, 100), "weight"),
			ForNodes:    drawOptional(t, rapid.Just([]string{"n1", "n2"}), "nodes"),
			ForZones:    drawOptional(t, rapid.Just([]string{"z1"}), "zones"),
		})
	}

	return s
})

var podGen = rapid.Custom(func(t *rapid.T) cp.Pod {
	p := cp.Pod{
		Namespace: nameGen.Draw(t, "namespace"),
		Name:      domainGen.Draw(t, "name"),
		Labels:    labelsGen.Draw(t, "labels"),
		Node:      drawOptional(t, domainGen, "node"),
		Addrs: drawOptional(t,
			rapid.SampledFrom([][]netip.Addr{ips("10.0.0.1"), ips("fd00::1"), ips("10.0.0.1", "fd00::1")}), "addrs"),
		Hostname:    drawOptional(t, nameGen, "hostname"),
		Subdomain:   drawOptional(t, nameGen, "subdomain"),
		HostNetwork: rapid.Bool().Draw(t, "host"),
		Ready:       rapid.Bool().Draw(t, "ready"),
		Terminating: rapid.Bool().Draw(t, "terminating"),
		Finished:    rapid.Bool().Draw(t, "finished"),
	}

	for i := range rapid.IntRange(0, 3).Draw(t, "ports") {
		p.Ports = append(p.Ports, cp.PodPort{
			Name:     fmt.Sprint("p", i),
			Protocol: protoGen.Draw(t, "protocol"),
			Port:     portGen.Draw(t, "port"),
		})
	}

	return p
})

var nodeGen = rapid.Custom(func(t *rapid.T) cp.Node {
	return cp.Node{
		Name:   domainGen.Draw(t, "name"),
		Labels: labelsGen.Draw(t, "labels"),
		Addrs:  drawSlice(t, addrGen, 3, "addrs"),
	}
})

var namespaceGen = rapid.Custom(func(t *rapid.T) cp.Namespace {
	n := cp.Namespace{Name: nameGen.Draw(t, "name"), Labels: labelsGen.Draw(t, "labels")}
	if n.Labels == nil {
		n.Labels = cp.Labels{}
	}
	n.Labels[cp.LabelNamespaceName] = n.Name
	return n
})

func roundTrip[T interface{ Validate() error }](g *rapid.Generator[T]) func(*rapid.T) {
	return func(t *rapid.T) {
		v := g.Draw(t, "value")
		if err := v.Validate(); err != nil {
			t.Fatal(err)
		}

		data, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}

		var back T
		if err := json.Unmarshal(data, &back); err != nil {
			t.Fatalf("%s: %v", data, err)
		}

		if !reflect.DeepEqual(v, back) {
			t.Fatalf("%s\nread as  %+v\nwas      %+v", data, back, v)
		}
	}
}

// Values survive encoding and decoding.
func TestRoundTrip(t *testing.T) {
	t.Run("Service", rapid.MakeCheck(roundTrip(serviceGen)))
	t.Run("EndpointSlice", rapid.MakeCheck(roundTrip(sliceGen)))
	t.Run("Pod", rapid.MakeCheck(roundTrip(podGen)))
	t.Run("Node", rapid.MakeCheck(roundTrip(nodeGen)))
	t.Run("Namespace", rapid.MakeCheck(roundTrip(namespaceGen)))
}

// Omitted fields get their defaults on decoding, and further round trips change nothing.
func TestDefaults(t *testing.T) {
	s := cp.Service{
		Namespace: "a",
		Name:      "b",
		Ports:     []cp.ServicePort{{Port: 80, NodePort: 30000}},
		Affinity:  time.Hour,
	}

	var once, twice cp.Service
	for _, step := range []struct{ from, to *cp.Service }{{&s, &once}, {&once, &twice}} {
		data, err := json.Marshal(step.from)
		if err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(data, step.to); err != nil {
			t.Fatal(err)
		}
	}

	want := s
	want.FamilyPolicy = cp.SingleStack
	want.Type, want.InternalPolicy, want.ExternalPolicy = cp.TypeNodePort, cp.PolicyCluster, cp.PolicyCluster

	want.Ports = []cp.ServicePort{{Protocol: cp.TCP, Port: 80, TargetPort: 80, NodePort: 30000}}
	if !reflect.DeepEqual(once, want) || !reflect.DeepEqual(twice, want) {
		t.Errorf("got  %+v\nthen %+v\nwant %+v", once, twice, want)
	}

	for _, c := range []struct {
		s    cp.Service
		want string
	}{
		{cp.Service{}, "ClusterIP"},
		{cp.Service{ExternalName: "a"}, "ExternalName"},
		{cp.Service{ExternalPolicy: cp.PolicyLocal}, "NodePort"},
		{cp.Service{ExternalPolicy: cp.PolicyLocal, ExternalIPs: ips("1.2.3.4")}, "ClusterIP"},
		{cp.Service{LoadBalancerIPs: ips("1.2.3.4")}, "LoadBalancer"},
	} {
		data, err := json.Marshal(c.s)
		if err != nil || !strings.Contains(string(data), fmt.Sprintf(`"type":%q`, c.want)) {
			t.Errorf("%+v is written as %s, %v", c.s, data, err)
		}
	}
}

// With the default SingleStack, these services would lose the addresses of their second family.
func TestEmptyFamilyPolicySurvivesJSON(t *testing.T) {
	for _, s := range []cp.Service{
		{Selector: cp.Labels{"app": "db"}},
		{Selector: cp.Labels{"app": "db"}, Headless: true, Owner: "/a", Annotations: map[string]string{"a": "b"}},
		{Type: cp.TypeLoadBalancer},
	} {
		s.Namespace, s.Name, s.Ports = "a", "b", []cp.ServicePort{{Port: 80}}
		data, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}

		for added, want := range map[string]cp.FamilyPolicy{
			``:                                    "",
			`"ipFamilies":["IPv6"],`:              cp.SingleStack,
			`"ipFamilyPolicy":"PreferDualStack",`: cp.PreferDualStack,
		} {
			var back cp.Service
			text := strings.Replace(string(data), `"spec":{`, `"spec":{`+added, 1)
			err := json.Unmarshal([]byte(text), &back)
			if err != nil || back.FamilyPolicy != want || !reflect.DeepEqual(back.Annotations, s.Annotations) {
				t.Errorf("%s is read as %+v, %v", text, back, err)
			}
		}

		s.Annotations = map[string]string{"clusterparts.github.io/any-family": "true"}
		if s.Validate() == nil {
			t.Error("an annotation that decoding would remove is valid")
		}
	}
}

// The API server drops sessionAffinityConfig if affinity is off.
func TestNoAffinityIsConfigured(t *testing.T) {
	s := cp.Service{Affinity: time.Hour}
	err := json.Unmarshal(
		[]byte(`{"metadata":{"name":"a"},"spec":{"ports":[{"port":80}],"sessionAffinity":"None","sessionAffinityConfig":{"clientIP":{"timeoutSeconds":0}}}}`), &s,
	)
	if err != nil || s.Affinity != 0 {
		t.Errorf("%v, %v", s.Affinity, err)
	}
}

// Omitted families get the API server's defaults, as far as these do not depend on the cluster.
func TestFamiliesByDefault(t *testing.T) {
	const selector, ports = `"selector":{"a":"b"}`, `"ports":[{"port":80}]`
	for spec, want := range map[string]string{
		ports:                             "[] SingleStack",
		ports + `,"clusterIP":"10.0.0.1"`: "[IPv4] SingleStack",
		ports + `,"clusterIP":"fd00::1","clusterIPs":["fd00::1"]`:                                      "[IPv6] SingleStack",
		ports + `,"clusterIP":"fd00::1","clusterIPs":["fd00::1","10.0.0.1"]`:                           "[IPv6 IPv4] RequireDualStack",
		ports + `,"clusterIP":"10.0.0.1","clusterIPs":["10.0.0.1","fd00::1"],"ipFamilies":["IPv4"]`:    "[IPv4 IPv6] RequireDualStack",
		ports + `,"clusterIP":"10.0.0.1","clusterIPs":["10.0.0.1"],"ipFamilyPolicy":"PreferDualStack"`: "[IPv4] PreferDualStack",
		`"clusterIP":"None"`:                       "[IPv4 IPv6] RequireDualStack",
		`"clusterIP":"None","ipFamilies":["IPv6"]`: "[IPv6] SingleStack",
		`"clusterIP":"None","ipFamilies":["IPv6"],"ipFamilyPolicy":"PreferDualStack"`:              "[IPv6 IPv4] PreferDualStack",
		`"clusterIP":"None",` + selector:                                                           "[] SingleStack",
		`"clusterIP":"None","ipFamilyPolicy":"PreferDualStack",` + selector:                        "[] PreferDualStack",
		`"clusterIP":"None","ipFamilies":["IPv6"],"ipFamilyPolicy":"RequireDualStack",` + selector: "[IPv6 IPv4] RequireDualStack",
		`"clusterIP":"None","ipFamilies":["IPv6","IPv4"],` + selector:                              "[IPv6 IPv4] RequireDualStack",
	} {
		var s cp.Service
		err := json.Unmarshal([]byte(`{"metadata":{"name":"a"},"spec":{`+spec+`}}`), &s)
		if err != nil || fmt.Sprintf("%v %s", s.Families, s.FamilyPolicy) != want {
			t.Errorf("%s: %v %s, %v; want %s", spec, s.Families, s.FamilyPolicy, err, want)
		}
	}
}

// An older kubelet sets only podIP, so podIPs is out of date if the two disagree.
func TestPodIPOverridesPodIPs(t *testing.T) {
	var p cp.Pod
	err := json.Unmarshal(
		[]byte(`{"metadata":{"name":"a"},"spec":{"containers":[]},"status":{"podIP":"10.0.0.1","podIPs":[{"ip":"10.0.0.2"},{"ip":"fd00::2"}]}}`), &p,
	)
	if err != nil || !slices.Equal(p.Addrs, ips("10.0.0.1")) {
		t.Errorf("%v, %v", p.Addrs, err)
	}
}

// Values constructed in Go are validated by the same rules as manifests.
func TestValidate(t *testing.T) {
	addr := netip.MustParseAddr
	good := cp.Service{Namespace: "a", Name: "b", Ports: []cp.ServicePort{{Port: 80}}}
	with := func(change func(*cp.Service)) cp.Service {
		s := good
		s.Ports = slices.Clone(good.Ports)
		change(&s)
		return s
	}

	annotated := func(kind cp.ServiceType, as map[string]string) cp.Service {
		return with(func(s *cp.Service) { s.Type, s.Annotations = kind, as })
	}

	endpoint := func(e cp.Endpoint) cp.EndpointSlice {
		return cp.EndpointSlice{Namespace: "a", Name: "b", Endpoints: []cp.Endpoint{e}}
	}

	for i, c := range []struct {
		v    interface{ Validate() error }
		want string
	}{
		{good, ""},
		{annotated("", cp.Labels{cp.AnnotationTopologyMode: "Auto", cp.AnnotationTopologyHints: "Auto"}), ""},
		{annotated("", cp.Labels{cp.AnnotationTopologyMode: "Disabled", cp.AnnotationTopologyHints: "Auto"}), "metadata.annotations[" + cp.AnnotationTopologyMode + "]"},
		{annotated(cp.TypeLoadBalancer, cp.Labels{cp.AnnotationSourceRanges: "10.0.0.0/8, fd00::/8"}), ""},
		{annotated(cp.TypeLoadBalancer, cp.Labels{cp.AnnotationSourceRanges: "10.0.0.0/8,x"}), "metadata.annotations[" + cp.AnnotationSourceRanges + "]"},
		{annotated(cp.TypeNodePort, cp.Labels{cp.AnnotationSourceRanges: "10.0.0.0/8"}), "metadata.annotations[" + cp.AnnotationSourceRanges + "]"},
		{with(func(s *cp.Service) { s.VIPs = []netip.Addr{addr("127.0.0.1")} }), ""},
		{with(func(s *cp.Service) { s.Namespace = "" }), "metadata.namespace"},
		{with(func(s *cp.Service) { s.Ports = nil }), "spec.ports"},
		{with(func(s *cp.Service) { s.Ports = nil; s.Headless = true }), ""},
		{with(func(s *cp.Service) { s.Headless = true; s.VIPs = []netip.Addr{addr("10.0.0.1")} }), "spec.clusterIPs"},
		{with(func(s *cp.Service) { s.VIPs = []netip.Addr{{}} }), "spec.clusterIPs[0]"},
		{with(func(s *cp.Service) { s.VIPs = []netip.Addr{addr("fe80::1%eth0")} }), "spec.clusterIPs[0]"},
		{with(func(s *cp.Service) { s.Affinity = time.Millisecond }), "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{with(func(s *cp.Service) { s.Affinity = 25 * time.Hour }), "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{with(func(s *cp.Service) { s.Affinity = 1500 * time.Millisecond }), "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{with(func(s *cp.Service) { s.ExternalName = "x"; s.VIPs = []netip.Addr{addr("10.0.0.1")} }), "spec.clusterIPs"},
		{with(func(s *cp.Service) { s.Type = cp.TypeClusterIP; s.ExternalName = "x" }), "spec.externalName"},
		{with(func(s *cp.Service) { s.Ports[0].TargetPort = 1; s.Ports[0].TargetName = "x" }), "spec.ports[0].targetPort"},
		{with(func(s *cp.Service) { s.SourceRanges = []netip.Prefix{{}, netip.MustParsePrefix("10.0.0.1/8")} }), "spec.loadBalancerSourceRanges[0] spec.loadBalancerSourceRanges[1]"},
		{with(func(s *cp.Service) { s.Type = cp.TypeNodePort; s.LoadBalancerIPs = []netip.Addr{addr("1.1.1.1")} }), "status.loadBalancer.ingress"},
		{with(func(s *cp.Service) { s.Type = cp.TypeLoadBalancer; s.LoadBalancerIPs = []netip.Addr{{}} }), "status.loadBalancer.ingress[0].ip"},
		{with(func(s *cp.Service) { s.Annotations = map[string]string{"a": strings.Repeat("x", 256<<10)} }), "metadata.annotations"},
		{endpoint(cp.Endpoint{Addr: addr("127.0.0.1")}), ""},
		{endpoint(cp.Endpoint{}), "endpoints[0].addresses[0]"},
		{endpoint(cp.Endpoint{Addr: addr("::ffff:1.2.3.4")}), "endpoints[0].addresses[0]"},
		{endpoint(cp.Endpoint{Addr: addr("1.2.3.4"), Weight: 101}), "metadata.annotations[clusterparts.github.io/weights]"},
		{cp.EndpointSlice{Namespace: "a", Name: "b", Endpoints: make([]cp.Endpoint, 1001)}, "endpoints"},
		{cp.EndpointSlice{Namespace: "a", Name: "b", Ports: make([]cp.EndpointPort, 20001)}, "ports"},
		{cp.Pod{Namespace: "a", Name: "b", Ports: []cp.PodPort{{"a", "", 1}, {"a", cp.TCP, 2}, {"", "", 0}}}, "spec.containers[0].ports[1].name spec.containers[0].ports[2].containerPort spec.containers[0].ports[2].name"},
		{cp.Pod{Namespace: "a", Name: "b", Addrs: []netip.Addr{addr("1.1.1.1"), {}}}, "status.podIPs[1].ip"},
		{cp.Node{Name: "a", Addrs: []netip.Addr{{}}}, "status.addresses[0].address"},
		{cp.Node{}, "metadata.name"},
		{cp.Namespace{Name: "a.b", Labels: cp.Labels{"-": ""}}, "metadata.labels metadata.name"},
	} {
		if got := fieldErrorPaths(t, c.v.Validate()); got != c.want {
			t.Errorf("case %d: %q, want %q: %v", i, got, c.want, c.v.Validate())
		}
	}
}

// No input causes a panic or a partial result. An accepted value is valid and survives encoding and decoding.
func FuzzManifests(f *testing.F) {
	files, err := filepath.Glob("testdata/manifests/*.json")
	if err != nil || len(files) == 0 {
		f.Fatal(files, err)
	}

	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}

	f.Add([]byte(`{"metadata":null,"spec":{"ports":[null]},"endpoints":[null],"addressType":"IPv6"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		checkRoundTrip(t, data, &cp.Service{})
		checkRoundTrip(t, data, &cp.EndpointSlice{})
		checkRoundTrip(t, data, &cp.Pod{})
		checkRoundTrip(t, data, &cp.Node{})
		checkRoundTrip(t, data, &cp.Namespace{})
	})
}

func checkRoundTrip[T any, P interface {
	*T
	json.Unmarshaler
	Validate() error
}](t *testing.T, data []byte, v P) {
	if err := v.UnmarshalJSON(data); err != nil {
		fieldErrorPaths(t, err)
		return
	}

	if err := v.Validate(); err != nil {
		t.Fatalf("taken, but %v", err)
	}
	if unread := reflect.ValueOf(v).Elem().FieldByName("Unread"); unread.IsValid() {
		unread.SetZero() // it is not encoded
	}

	out, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}

	back := P(new(T))
	if err := back.UnmarshalJSON(out); err != nil {
		t.Fatalf("%s: %v", out, err)
	}

	if !reflect.DeepEqual(v, back) {
		t.Fatalf("%s\nread as  %+v\nwas      %+v", out, back, v)
	}
}
