package clusterparts_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	cp "github.com/clusterparts/clusterparts"
)

func ips(ss ...string) (as []netip.Addr) {
	for _, s := range ss {
		as = append(as, netip.MustParseAddr(s))
	}
	return as
}

// Manifests printed by kubectl decode to the expected values.
func TestManifests(t *testing.T) {
	for file, want := range map[string]any{
		"service-loadbalancer": &cp.Service{
			Namespace: "shop",
			Name:      "web",
			Labels:    cp.Labels{"app.kubernetes.io/name": "web"},
			Annotations: map[string]string{
				"kubectl.kubernetes.io/last-applied-configuration": `{"apiVersion":"v1","kind":"Service","metadata":{"annotations":{},"name":"web","namespace":"shop"},"spec":{"ports":[{"port":80}]}}` + "\n",
				"service.kubernetes.io/topology-mode":              "Auto",
			},
			Type:            cp.TypeLoadBalancer,
			Selector:        cp.Labels{"app": "web", "tier": "front"},
			Families:        []cp.Family{cp.IPv4, cp.IPv6},
			FamilyPolicy:    cp.PreferDualStack,
			VIPs:            ips("10.96.14.7", "fd00:10:96::1f3a"),
			ExternalIPs:     ips("203.0.113.7"),
			LoadBalancerIPs: ips("198.51.100.4"),
			SourceRanges: []netip.Prefix{
				netip.MustParsePrefix("192.0.2.0/24"),
				netip.MustParsePrefix("2001:db8::/32"),
			},
			Ports: []cp.ServicePort{
				{Name: "http", Protocol: cp.TCP, Port: 80, TargetName: "http", NodePort: 30080, AppProtocol: "kubernetes.io/h2c"},
				{Name: "dns", Protocol: cp.UDP, Port: 53, TargetPort: 5353, NodePort: 30053},
			},
			Affinity:                600 * time.Second,
			InternalPolicy:          cp.PolicyCluster,
			ExternalPolicy:          cp.PolicyLocal,
			Distribution:            cp.PreferSameZone,
			HealthCheckNodePort:     31999,
			LoadBalancerClass:       "example.com/internal",
			RequestedLoadBalancerIP: "198.51.100.4",
		},
		"service-minimal": &cp.Service{
			Namespace:      "default",
			Name:           "api",
			Type:           cp.TypeClusterIP,
			Selector:       cp.Labels{"app": "api"},
			InternalPolicy: cp.PolicyCluster,
			FamilyPolicy:   cp.SingleStack,
			Ports:          []cp.ServicePort{{Protocol: cp.TCP, Port: 8080, TargetPort: 8080}},
		},
		"service-headless": &cp.Service{
			Namespace:       "shop",
			Name:            "db",
			Type:            cp.TypeClusterIP,
			Headless:        true,
			Selector:        cp.Labels{"app": "db"},
			InternalPolicy:  cp.PolicyCluster,
			Families:        []cp.Family{cp.IPv6},
			FamilyPolicy:    cp.SingleStack,
			PublishNotReady: true,
			Distribution:    cp.PreferSameNode,
			Ports:           []cp.ServicePort{{Name: "pg", Protocol: cp.TCP, Port: 5432, TargetName: "pg"}},
		},
		"service-externalname": &cp.Service{Namespace: "shop", Name: "mail", Type: cp.TypeExternalName, ExternalName: "mail.example.com."},
		"endpointslice": &cp.EndpointSlice{
			Namespace: "shop",
			Name:      "web-x7k2p",
			Service:   "web",
			ManagedBy: "endpointslice-controller.k8s.io",
			Labels:    cp.Labels{"app.kubernetes.io/name": "web"},
			Ports: []cp.EndpointPort{
				{Name: "http", Protocol: cp.TCP, Port: 8080, AppProtocol: "kubernetes.io/h2c"},
				{Name: "any", Protocol: cp.UDP},
			},
			Endpoints: []cp.Endpoint{
				{
					Addr:     netip.MustParseAddr("10.244.1.5"),
					Node:     "node-1",
					Zone:     "eu-1a",
					Pod:      "web-6d4cf56db6-abcde",
					Ready:    true,
					Serving:  true,
					ForNodes: []string{"node-1"},
					ForZones: []string{"eu-1a"},
				},
				{Addr: netip.MustParseAddr("10.244.2.9"), Hostname: "web-2", Node: "node-2", Ready: true, Serving: true, Weight: 5},
				{Addr: netip.MustParseAddr("10.244.3.3"), Node: "node-3", Serving: true, Terminating: true},
			},
		},
		"pod": &cp.Pod{
			Namespace:   "shop",
			Name:        "web-6d4cf56db6-abcde",
			Labels:      cp.Labels{"app": "web", "pod-template-hash": "6d4cf56db6", "tier": "front"},
			Node:        "node-1",
			Addrs:       ips("10.244.1.5", "fd00:10:244:1::5"),
			Hostname:    "web-0",
			Subdomain:   "web",
			Ready:       true,
			Terminating: true,
			Ports: []cp.PodPort{
				{"http", cp.TCP, 8080}, {"dns", cp.UDP, 5353}, {"metrics", cp.TCP, 9100}, {"mesh", cp.TCP, 15001},
			},
		},
		"node": &cp.Node{
			Name: "node-1", Addrs: ips("192.168.1.11", "fd00::11", "203.0.113.11"),
			Labels: cp.Labels{
				"kubernetes.io/arch":                    "amd64",
				"kubernetes.io/hostname":                "node-1",
				"kubernetes.io/os":                      "linux",
				"node-role.kubernetes.io/control-plane": "",
				"topology.kubernetes.io/region":         "eu-1",
				"topology.kubernetes.io/zone":           "eu-1a",
			},
		},
		"namespace": &cp.Namespace{Name: "shop", Labels: cp.Labels{"team": "shop", cp.LabelNamespaceName: "shop"}},
	} {
		t.Run(file, func(t *testing.T) {
			data, err := os.ReadFile("testdata/manifests/" + file + ".json")
			if err != nil {
				t.Fatal(err)
			}

			got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
			if err := json.Unmarshal(data, got); err != nil {
				t.Fatal(err)
			}

			if !reflect.DeepEqual(got, want) {
				t.Errorf("got  %+v\nwant %+v", got, want)
			}

			out, err := json.Marshal(got)
			if err != nil {
				t.Fatal(err)
			}

			back := reflect.New(reflect.TypeOf(want).Elem()).Interface()
			if err := json.Unmarshal(out, back); err != nil {
				t.Fatalf("%s: %v", out, err)
			}

			if !reflect.DeepEqual(got, back) {
				t.Errorf("written as %s\nreads as %+v", out, back)
			}
		})
	}
}

// fieldErrorPaths returns the paths of all FieldErrors in err, sorted, each once.
func fieldErrorPaths(t *testing.T, err error) string {
	t.Helper()
	var ps []string
	var walk func(error)
	walk = func(err error) {
		switch e := err.(type) { //nolint:errorlint // it walks the tree itself
		case *cp.FieldError:
			if e.Object == "" || e.Reason == "" {
				t.Errorf("incomplete: %+v", e)
			}
			ps = append(ps, e.Path)
		case interface{ Unwrap() []error }:
			for _, err := range e.Unwrap() {
				walk(err)
			}
		case interface{ Unwrap() error }:
			walk(e.Unwrap())
		default:
			t.Errorf("%T in the tree: %v", err, err)
		}
	}

	if err != nil {
		walk(err)
	}

	slices.Sort(ps)
	return strings.Join(slices.Compact(ps), " ")
}

// All field errors are reported together, each once and with its Kubernetes field path.
func TestManifestsRefused(t *testing.T) {
	for _, c := range []struct {
		name string
		into any
		in   string
		want string
	}{
		{"not JSON", new(cp.Service), `{"spec":}`, ""},
		{"nothing", new(cp.Service), `{}`, "metadata.name spec.ports"},
		{"kind", new(cp.Pod), `{"apiVersion":"v1","kind":"Service","metadata":{"name":"a"},"spec":{"containers":[]}}`, "kind"},
		{"version", new(cp.EndpointSlice), `{"apiVersion":"discovery.k8s.io/v1beta1","kind":"EndpointSlice","metadata":{"name":"a"},"addressType":"IPv4","endpoints":[],"ports":null}`, "apiVersion"},
		{
			"names", new(cp.Service),
			`{"metadata":{"name":"Web","namespace":"a.b","labels":{"-":"x","a":"y z"},"annotations":{"a b":""}},"spec":{"ports":[{"port":80}],"selector":{"a":"b/c"}}}`,
			"metadata.annotations metadata.labels metadata.name metadata.namespace spec.selector",
		},
		{
			"types", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"type":"Clusterip","sessionAffinity":"clientip","internalTrafficPolicy":"local","externalTrafficPolicy":"cluster",
			"trafficDistribution":"PreferFar","ipFamilyPolicy":"DualStack","ipFamilies":["IPv4","IPv5","IPv4"],"ports":[{"port":80}]}}`,
			"spec.externalTrafficPolicy spec.internalTrafficPolicy spec.ipFamilies[1] spec.ipFamilies[2] spec.ipFamilyPolicy spec.sessionAffinity spec.trafficDistribution spec.type",
		},
		{
			"ports", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"ports":[{"port":"80","targetPort":true},{"name":"a","port":0,"nodePort":70000,"targetPort":70000},
			{"name":"a","port":80,"protocol":"tcp","nodePort":30000},{"name":"B","port":80,"targetPort":"-","Port":1},{"name":"c","port":81,"appProtocol":"a b"},{"name":"d","port":81}]}}`,
			"spec.ports[0].name spec.ports[0].port spec.ports[0].targetPort spec.ports[1].nodePort spec.ports[1].port spec.ports[1].targetPort " +
				"spec.ports[2].name spec.ports[2].nodePort spec.ports[2].protocol spec.ports[3].Port spec.ports[3].name spec.ports[3].targetPort spec.ports[4].appProtocol spec.ports[5]",
		},
		{
			"node ports", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"type":"NodePort","ports":[{"name":"a","port":80,"nodePort":30000},{"name":"b","port":81,"nodePort":30000},{"name":"c","port":81,"nodePort":30000,"protocol":"UDP"}]}}`,
			"spec.ports[1].nodePort",
		},
		{
			"addresses", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"clusterIP":"10.0.0.1","clusterIPs":["10.0.0.2","10.0.0.03","fd00::1%eth0"],"externalIPs":["::ffff:1.2.3.4","0.0.0.0","224.0.0.1"],
			"loadBalancerSourceRanges":["10.0.0.1/8","x"],"ports":[{"port":80}]},"status":{"loadBalancer":{"ingress":[{"ip":"300.0.0.1"},{"ip":"10.0.0.9","ipMode":"Vip"}]}}}`,
			"spec.clusterIPs spec.clusterIPs[1] spec.clusterIPs[2] spec.externalIPs[0] spec.externalIPs[1] spec.externalIPs[2] spec.loadBalancerSourceRanges " +
				"spec.loadBalancerSourceRanges[0] spec.loadBalancerSourceRanges[1] status.loadBalancer.ingress status.loadBalancer.ingress[0].ip status.loadBalancer.ingress[1].ipMode",
		},
		{"two of a family", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"clusterIP":"10.0.0.1","clusterIPs":["10.0.0.1","10.0.0.2"],"ports":[{"port":80}]}}`, "spec.clusterIPs"},
		{"family order", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"clusterIP":"10.0.0.1","ipFamilies":["IPv6"],"ports":[{"port":80}]}}`, "spec.clusterIPs[0]"},
		{"two families, one wanted", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"ipFamilyPolicy":"SingleStack","clusterIP":"10.0.0.1","clusterIPs":["10.0.0.1","fd00::1"],"ports":[{"port":80}]}}`, "spec.ipFamilyPolicy"},
		{"only clusterIPs", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"clusterIPs":["10.0.0.1"],"ports":[{"port":80}]}}`, "spec.clusterIPs"},
		{"headless", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"type":"LoadBalancer","clusterIP":"None","clusterIPs":["None","10.0.0.1"]}}`, "spec.clusterIPs spec.clusterIPs[0]"},
		{
			"external name", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"type":"ExternalName","clusterIP":"None","ipFamilies":["IPv4"],"ipFamilyPolicy":"SingleStack"}}`,
			"spec.clusterIPs spec.externalName spec.ipFamilies spec.ipFamilyPolicy",
		},
		{"bad external name", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"type":"ExternalName","externalName":"a_b"}}`, "spec.externalName"},
		{
			"outside only", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"externalTrafficPolicy":"Local","healthCheckNodePort":30000,"loadBalancerClass":"x","ports":[{"port":80}]}}`,
			"spec.externalTrafficPolicy spec.healthCheckNodePort spec.loadBalancerClass",
		},
		{
			"external IPs", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"externalIPs":["127.0.0.1","169.254.169.254","fe80::1","::1","::","ff02::1","203.0.113.7"],"ports":[{"port":80}]}}`,
			"spec.externalIPs[0] spec.externalIPs[1] spec.externalIPs[2] spec.externalIPs[3] spec.externalIPs[4] spec.externalIPs[5]",
		},
		{
			"a load balancer's field", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"type":"NodePort","allocateLoadBalancerNodePorts":false,"ports":[{"port":80}]}}`,
			"spec.allocateLoadBalancerNodePorts",
		},
		{"pending pod", new(cp.Pod), `{"metadata":{"name":"a"},"spec":{"later":1}}`, "spec.later"},
		{
			"empty strings", new(cp.Service),
			`{"metadata":{"name":"a"},"spec":{"trafficDistribution":"","ipFamilyPolicy":"","internalTrafficPolicy":"","loadBalancerClass":"","ports":[{"port":80,"appProtocol":""}]}}`,
			"spec.internalTrafficPolicy spec.ipFamilyPolicy spec.loadBalancerClass spec.ports[0].appProtocol spec.trafficDistribution",
		},
		{"empty appProtocol", new(cp.EndpointSlice), `{"metadata":{"name":"a"},"addressType":"IPv4","ports":[{"appProtocol":""}]}`, "ports[0].appProtocol"},
		{"affinity", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"sessionAffinity":"ClientIP","sessionAffinityConfig":{"clientIP":{"timeoutSeconds":86401}},"ports":[{"port":80}]}}`, "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{"affinity 0", new(cp.Service), `{"metadata":{"name":"a"},"spec":{"sessionAffinity":"ClientIP","sessionAffinityConfig":{"clientIP":{"timeoutSeconds":0}},"ports":[{"port":80}]}}`, "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{
			"slice", new(cp.EndpointSlice), `{"metadata":{"name":"a_b","labels":{"kubernetes.io/service-name":"a b"},"annotations":{"clusterparts.github.io/weights":"10.0.0.1=101,x=1,10.0.0.1"}},"addressType":"FQDN",
			"endpoints":[{"addresses":[]},{"addresses":["x"]},{"addresses":["fd00::1"],"hostname":"A","nodeName":"a_b","targetRef":{"kind":"Pod","name":"A"},"conditions":{"Ready":true},
			"hints":{"forZones":[{"name":"a"},{"name":"a"},{"name":"b c"}],"forNodes":[{"name":"A"},{"name":"1"},{"name":"2"},{"name":"3"},{"name":"4"},{"name":"5"},{"name":"6"},{"name":"7"},{"name":"8"}]}}],
			"ports":[{"name":"a","port":0},{"name":"a","port":1,"protocol":"x"},{"name":"A","appProtocol":"/"}]}`,
			"addressType endpoints[0].addresses endpoints[1].addresses[0] endpoints[2].addresses[0] endpoints[2].conditions.Ready endpoints[2].hints.forNodes endpoints[2].hints.forZones[1].name endpoints[2].hints.forZones[2].name " +
				"endpoints[2].hostname endpoints[2].nodeName endpoints[2].targetRef.name metadata.annotations[clusterparts.github.io/weights] metadata.labels metadata.name " +
				"ports[0].port ports[1].name ports[1].protocol ports[2].appProtocol ports[2].name",
		},
		{
			"pod", new(cp.Pod), `{"metadata":{"name":"A"},"spec":{"nodeName":"-","hostname":"a.b","subdomain":"B","containers":[{"name":"a","ports":[{"containerPort":1},{"name":"WWW","containerPort":0,"protocol":"x"}]},{"nam":"b"}],
			"initContainers":[{"restartPolicy":"Always","ports":[{"name":"a--b","containerPort":70000}]}]},"status":{"podIPs":[{"ip":"x"},{"ip":"10.0.0.1"},{"ip":"10.0.0.2"}]}}`,
			"metadata.name spec.containers[0].ports[1].containerPort spec.containers[0].ports[1].name spec.containers[0].ports[1].protocol spec.containers[1].nam spec.hostname spec.initContainers[0].ports[0].containerPort " +
				"spec.initContainers[0].ports[0].name spec.nodeName spec.subdomain status.podIPs status.podIPs[0].ip",
		},
		{"node", new(cp.Node), `{"metadata":{"name":"A","namespace":"x"},"spec":{"podCIDRS":[]},"status":{"addresses":[{"type":"Hostname","address":"x"},{"type":"InternalIP","address":"x"}]}}`, "metadata.name metadata.namespace spec.podCIDRS status.addresses[1].address"},
		{"namespace", new(cp.Namespace), `{"metadata":{"name":"a.b","namespace":"x"},"spec":{"x":1}}`, "metadata.name metadata.namespace spec.x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := fmt.Sprintf("%+v", c.into)
			err := json.Unmarshal([]byte(c.in), c.into)
			if c.name == "not JSON" { // encoding/json rejects it first
				err = c.into.(json.Unmarshaler).UnmarshalJSON([]byte(c.in))
			}
			if err == nil {
				t.Fatalf("taken: %+v", c.into)
			}

			if got := fieldErrorPaths(t, err); got != c.want {
				t.Errorf("got  %s\nwant %s\n%v", got, c.want, err)
			}
			if fe := (*cp.FieldError)(nil); !errors.As(err, &fe) {
				t.Errorf("%T is no FieldError", err)
			}
			if after := fmt.Sprintf("%+v", c.into); after != before {
				t.Errorf("a refused manifest left %s", after)
			}
		})
	}
}

func TestFieldErrorText(t *testing.T) {
	err := json.Unmarshal([]byte(
		`{"metadata":{"name":"web","namespace":"shop"},"spec":{"ports":[{"port":0}],"type":"x"}}`,
	), new(cp.Service))

	want := "Service shop/web: spec.ports[0].port: 0 must be between 1 and 65535\n" +
		`Service shop/web: spec.type: is "x", must be ClusterIP, NodePort, LoadBalancer, ExternalName`
	if err == nil || err.Error() != want {
		t.Errorf("got\n%v\nwant\n%s", err, want)
	}

	if got := (&cp.FieldError{Object: "a.Config", Reason: "is nil"}).Error(); got != "a.Config: is nil" {
		t.Error(got)
	}
}
