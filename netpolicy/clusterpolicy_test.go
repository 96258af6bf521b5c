package netpolicy

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// clusterOf returns a manifest with this spec, plus defaults for the required fields that it lacks.
func clusterOf(spec string) string {
	for _, f := range [...]string{`"tier":"Admin"`, `"priority":5`, `"subject":{"namespaces":{}}`} {
		if name, _, _ := strings.Cut(f, ":"); !strings.Contains(spec, name) {
			spec = strings.TrimSuffix(f+","+spec, ",")
		}
	}
	return `{"apiVersion":"policy.networking.k8s.io/v1alpha2","kind":"ClusterNetworkPolicy","metadata":{"name":"c"},"spec":{` + spec + `}}`
}

func clusterIn(rule string) string  { return clusterOf(`"ingress":[{"action":"Deny",` + rule + `}]`) }
func clusterOut(rule string) string { return clusterOf(`"egress":[{"action":"Accept",` + rule + `}]`) }

func repeatItem(n int, item string) string {
	return strings.TrimSuffix(strings.Repeat(item+",", n), ",")
}

func numberedItems(n int, item string) string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprintf(item, i))
	}
	return strings.Join(all, ",")
}

const (
	fromAll = `"from":[{"namespaces":{}}]`
	toAll   = `"to":[{"namespaces":{}}]`
)

// clusterTable covers the API's schema. Each case lists the paths that Decode must report; none means that it is valid.
var clusterTable = []struct{ name, doc, paths string }{
	{"no rules", clusterOf(``), ""},
	{"no spec", strings.Replace(clusterOf(``), `"spec"`, `"status"`, 1), "spec.tier spec.priority spec.subject"},
	{"tier", clusterOf(`"tier":"admin"`), "spec.tier"},
	{"priority", clusterOf(`"priority":1000`), ""},
	{"priority 0", clusterOf(`"priority":0`), ""},
	{"priority too high", clusterOf(`"priority":1001`), "spec.priority"},
	{"priority below 0", clusterOf(`"priority":-1`), "spec.priority"},
	{"priority null", clusterOf(`"priority":null`), "spec.priority"},
	{"unreadable", clusterOf(`"priority":"5","tier":5,"subject":{"namespaces":5},"ingress":{}`), "spec.priority spec.tier spec.subject.namespaces spec.ingress"},

	{"subject: pods", clusterOf(`"subject":{"pods":{"namespaceSelector":{},"podSelector":{}}}`), ""},
	{"subject: pods of all namespaces", clusterOf(`"subject":{"pods":{"podSelector":{}}}`), ""},
	{"subject: pods without podSelector", clusterOf(`"subject":{"pods":{"namespaceSelector":{}}}`), "spec.subject.pods.podSelector"},
	{"subject: both", clusterOf(`"subject":{"namespaces":{},"pods":{"podSelector":{}}}`), "spec.subject"},
	{"subject: neither", clusterOf(`"subject":{}`), "spec.subject"},
	{"subject: networks", clusterOf(`"subject":{"networks":["10.0.0.0/8"]}`), "spec.subject.networks"},
	{"subject: a bad selector", clusterOf(`"subject":{"pods":{"podSelector":{"matchLabels":{"a b":"c"}}}}`), "spec.subject.pods.podSelector.matchLabels"},

	{"25 rules", clusterOf(`"ingress":[` + repeatItem(25, `{"action":"Deny",`+fromAll+`}`) + `]`), ""},
	{"26 rules", clusterOf(`"ingress":[` + repeatItem(26, `{"action":"Deny",`+fromAll+`}`) + `],"egress":[` + repeatItem(26, `{"action":"Pass",`+toAll+`}`) + `]`), "spec.ingress spec.egress"},
	{"action of v1alpha1", clusterOf(`"ingress":[{"action":"Allow",` + fromAll + `}]`), "spec.ingress[0].action"},
	{"no action", clusterOf(`"ingress":[{` + fromAll + `}]`), "spec.ingress[0].action"},
	{"name", clusterIn(`"name":"` + strings.Repeat("ä", 100) + `",` + fromAll), ""},
	{"long name", clusterIn(`"name":"` + strings.Repeat("a", 101) + `",` + fromAll), "spec.ingress[0].name"},
	{"no peers", clusterIn(`"protocols":[{"destinationNamedPort":"web"}]`), "spec.ingress[0].from"},
	{"empty peers", clusterOut(`"to":[]`), "spec.egress[0].to"},
	{"25 peers", clusterIn(`"from":[` + repeatItem(25, `{"namespaces":{}}`) + `]`), ""},
	{"26 peers", clusterIn(`"from":[` + repeatItem(26, `{"namespaces":{}}`) + `]`), "spec.ingress[0].from"},
	{"to in ingress", clusterIn(fromAll + `,` + toAll), "spec.ingress[0].to"},

	{"a peer of nothing", clusterIn(`"from":[{}]`), "spec.ingress[0].from[0]"},
	{"a peer of two", clusterOut(`"to":[{"namespaces":{},"nodes":{}}]`), "spec.egress[0].to[0]"},
	{"a peer of two, one unreadable", clusterOut(`"to":[{"namespaces":5,"nodes":{}}]`), "spec.egress[0].to[0] spec.egress[0].to[0].namespaces"},
	{"a peer of another version", clusterOut(`"to":[{"services":{}}]`), "spec.egress[0].to[0] spec.egress[0].to[0].services"},
	{
		"ingress from nodes, networks, names",
		clusterIn(`"from":[{"nodes":{}},{"networks":["10.0.0.0/8"]},{"domainNames":["a.example"]}]`),
		"spec.ingress[0].from[0].nodes spec.ingress[0].from[1].networks spec.ingress[0].from[2].domainNames spec.ingress[0].from[2].domainNames",
	},
	{"egress to each", clusterOut(`"to":[{"nodes":{}},{"networks":["10.0.0.0/8","fd00::/8"]},{"domainNames":["a.example"]},{"namespaces":{}},{"pods":{"podSelector":{}}}]`), ""},

	{
		"networks",
		clusterOut(
			`"to":[{"networks":["10.0.0.0","010.0.0.0/8","::ffff:10.0.0.0/104","10.0.0.0/8","10.0.0.0/8","x",5]}]`,
		),
		"spec.egress[0].to[0].networks[0] spec.egress[0].to[0].networks[1] spec.egress[0].to[0].networks[2] spec.egress[0].to[0].networks[4] spec.egress[0].to[0].networks[5] spec.egress[0].to[0].networks[6]",
	},
	{"networks with bits after the prefix length", clusterOut(`"to":[{"networks":["10.0.0.1/8"]}]`), ""},
	{"no networks", clusterOut(`"to":[{"networks":[]}]`), "spec.egress[0].to[0].networks"},
	{"25 networks", clusterOut(`"to":[{"networks":[` + numberedItems(25, `"10.0.0.%d/32"`) + `]}]`), ""},
	{"26 networks", clusterOut(`"to":[{"networks":[` + numberedItems(26, `"10.0.0.%d/32"`) + `]}]`), "spec.egress[0].to[0].networks"},

	{"names", clusterOut(`"to":[{"domainNames":["kubernetes.io","*.kubernetes.io","Blog.Kubernetes.io.","_x.a-b.c_d.example","1.2"]}]`), ""},
	{
		"bad names",
		clusterOut(`"to":[{"domainNames":["io","*.io","*","a.*.io","*a.io","a..io",".a.io","-a.io","a-.io","a b.io","","a.io","A.io."]}]`),
		"spec.egress[0].to[0].domainNames[0] spec.egress[0].to[0].domainNames[1] spec.egress[0].to[0].domainNames[2] spec.egress[0].to[0].domainNames[3] spec.egress[0].to[0].domainNames[4] spec.egress[0].to[0].domainNames[5] spec.egress[0].to[0].domainNames[6] spec.egress[0].to[0].domainNames[7] spec.egress[0].to[0].domainNames[8] spec.egress[0].to[0].domainNames[9] spec.egress[0].to[0].domainNames[10] spec.egress[0].to[0].domainNames[12]",
	},
	{"no names", clusterOut(`"to":[{"domainNames":[]}]`), "spec.egress[0].to[0].domainNames"},
	{"26 names", clusterOut(`"to":[{"domainNames":[` + numberedItems(26, `"a%d.io"`) + `]}]`), "spec.egress[0].to[0].domainNames"},
	{
		"names to deny or pass",
		clusterOf(`"egress":[{"action":"Deny","to":[{"domainNames":["a.io"]}]},{"action":"Pass","to":[{"namespaces":{}},{"domainNames":["a.io"]}]}]`),
		"spec.egress[0].to[0].domainNames spec.egress[1].to[1].domainNames",
	},

	{"protocols", clusterIn(fromAll + `,"protocols":[{"tcp":{"destinationPort":{"number":80}}},{"udp":{"destinationPort":{"range":{"start":1,"end":65535}}}},{"sctp":{"destinationPort":{"number":65535}}},{"destinationNamedPort":"web"}]`), ""},
	{"no protocols", clusterIn(fromAll + `,"protocols":[]`), "spec.ingress[0].protocols"},
	{"26 protocols", clusterIn(fromAll + `,"protocols":[` + repeatItem(26, `{"destinationNamedPort":"web"}`) + `]`), "spec.ingress[0].protocols"},
	{
		"a protocol of nothing",
		clusterIn(fromAll + `,"protocols":[{},{"tcp":{}},{"udp":{"destinationPort":{}}},{"destinationNamedPort":""}]`),
		"spec.ingress[0].protocols[0] spec.ingress[0].protocols[1].tcp.destinationPort spec.ingress[0].protocols[2].udp.destinationPort spec.ingress[0].protocols[3].destinationNamedPort",
	},
	{
		"a protocol of two",
		clusterIn(
			fromAll +
				`,"protocols":[{"tcp":{"destinationPort":{"number":80}},"udp":{"destinationPort":{"number":0}}},{"sctp":{"destinationPort":{"number":80,"range":{"start":1,"end":2}}}}]`,
		),
		"spec.ingress[0].protocols[0] spec.ingress[0].protocols[0].udp.destinationPort.number spec.ingress[0].protocols[1].sctp.destinationPort",
	},
	{"a protocol of another version", clusterIn(fromAll + `,"protocols":[{"icmp":{"type":7}}]`), "spec.ingress[0].protocols[0] spec.ingress[0].protocols[0].icmp"},
	{
		"numbers",
		clusterIn(
			fromAll +
				`,"protocols":[{"tcp":{"destinationPort":{"number":0}}},{"tcp":{"destinationPort":{"number":65536}}},{"tcp":{"destinationPort":{"number":"web"}}},{"udp":5}]`,
		),
		"spec.ingress[0].protocols[0].tcp.destinationPort.number spec.ingress[0].protocols[1].tcp.destinationPort.number spec.ingress[0].protocols[2].tcp.destinationPort.number spec.ingress[0].protocols[3].udp",
	},
	{
		"ranges",
		clusterIn(
			fromAll +
				`,"protocols":[{"tcp":{"destinationPort":{"range":{"start":5,"end":5}}}},{"udp":{"destinationPort":{"range":{"start":6,"end":5}}}},{"sctp":{"destinationPort":{"range":{"start":5}}}},{"tcp":{"destinationPort":{"range":{"end":65536}}}}]`,
		),
		"spec.ingress[0].protocols[0].tcp.destinationPort.range spec.ingress[0].protocols[1].udp.destinationPort.range spec.ingress[0].protocols[2].sctp.destinationPort.range.end spec.ingress[0].protocols[3].tcp.destinationPort.range.end spec.ingress[0].protocols[3].tcp.destinationPort.range.start",
	},
	{
		"named ports beside what has none",
		clusterOf(`"egress":[` +
			`{"action":"Deny","to":[{"networks":["::/0"]}],"protocols":[{"destinationNamedPort":"web"}]},` +
			`{"action":"Pass","to":[{"namespaces":{}},{"nodes":{}}],"protocols":[{"tcp":{"destinationPort":{"number":80}}},{"destinationNamedPort":"web"}]},` +
			`{"action":"Accept","to":[{"domainNames":["a.io"]}],"protocols":[{"destinationNamedPort":"web"}]},` +
			`{"action":"Accept","to":[{"namespaces":{}}],"protocols":[{"destinationNamedPort":"web"}]}]`),
		"spec.egress[0] spec.egress[1] spec.egress[2]",
	},

	{"misspelt, doubled and wrongly cased", clusterOf(`"Ingress":[],"egress":[],"egress":[],"subjekt":{}`), "spec.Ingress spec.egress spec.subjekt"},
	{"a namespace is passed over", strings.Replace(clusterOf(``), `"name":"c"`, `"name":"c","namespace":"x"`, 1), ""},
	{"metadata", strings.Replace(clusterOf(``), `"name":"c"`, `"name":"C","labels":{"-":""},"annotations":{"-":""}`, 1), "metadata.name metadata.labels metadata.annotations"},
	{"no name", strings.Replace(clusterOf(``), `"name":"c"`, ``, 1), "metadata.name"},
	{"old version", strings.Replace(clusterOf(`"x":1`), `v1alpha2`, `v1alpha1`, 1), "apiVersion"},
	{"lists", `{"apiVersion":"v1","kind":"List","items":[` + clusterOf(`"tier":""`) + `,` + manifestOf(`"name":"p"`, `"x":1`) + `]}
		{"apiVersion":"policy.networking.k8s.io/v1alpha2","kind":"ClusterNetworkPolicyList","items":[{"metadata":{"name":"c"}}]}
		{"apiVersion":"v1","kind":"ClusterNetworkPolicyList","items":[]}`, "spec.tier spec.x spec.tier spec.priority spec.subject apiVersion"},
}

func TestClusterTable(t *testing.T) {
	for _, c := range clusterTable {
		t.Run(c.name, func(t *testing.T) {
			o, err := Decode(strings.NewReader(c.doc))
			var got []string
			for _, fe := range fieldErrors(err) {
				got = append(got, fe.Path)
			}

			want := strings.Fields(c.paths)
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("paths %q\nwant  %q\n%v", got, want, err)
			}
			if c.paths == "" && len(o.ClusterPolicies) != 1 {
				t.Errorf("%+v", o)
			}

			for _, p := range o.ClusterPolicies {
				roundTrip(t, p)
			}
		})
	}
}

// The manifests in testdata decode to the expected values, and round-trip.
func TestClusterManifests(t *testing.T) {
	data, err := os.ReadFile("testdata/cluster.json")
	if err != nil {
		t.Fatal(err)
	}

	o, err := Decode(strings.NewReader(string(data)))
	if err != nil {
		t.Fatal(err)
	}

	all := mustSelector(t, "")
	ns := func(s string) *clusterparts.Selector { return mustSelector(t, "kubernetes.io/metadata.name="+s) }
	kind := mustSelector(t, "app=dns")
	want := []ClusterPolicy{
		{Name: "closed", Tier: Admin, Priority: 10, Subject: ClusterPeer{Namespaces: ns("vault")},
			Ingress: []ClusterRule{{Name: "nobody", Action: Deny, Peers: []ClusterPeer{{Namespaces: all}}}}},
		{
			Name:     "basics",
			Labels:   clusterparts.Labels{"a": "b"},
			Tier:     Admin,
			Priority: 30,
			Subject:  ClusterPeer{Namespaces: all},
			Ingress:  []ClusterRule{{Action: Accept, Peers: []ClusterPeer{{Namespaces: ns("monitoring")}}}},
			Egress: []ClusterRule{
				{Action: Accept, Peers: []ClusterPeer{{Namespaces: ns("kube-system"), Pods: kind}},
					Ports: []Port{
						{Protocol: clusterparts.UDP, Port: 53},
						{Protocol: clusterparts.TCP, Port: 8000, EndPort: 9000},
						{Name: "dns"},
					}},
				{Action: Pass, Peers: []ClusterPeer{{Nodes: all}}, Ports: []Port{{Protocol: clusterparts.SCTP, Port: 7}}},
				{Action: Accept, Peers: []ClusterPeer{{DomainNames: []string{"*.kubernetes.io", "example.org"}}}},
				{Action: Deny, Peers: []ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("fd00::/8")}}}},
			},
		},
		{Name: "default", Tier: Baseline, Priority: 0, Subject: ClusterPeer{Namespaces: all, Pods: kind},
			Ingress: []ClusterRule{{Action: Deny, Peers: []ClusterPeer{{Namespaces: all, Pods: all}}}}},
	}
	if len(o.Policies) != 1 || len(o.ClusterPolicies) != len(want) {
		t.Fatalf("%+v", o)
	}

	for i, p := range o.ClusterPolicies {
		if err := want[i].Validate(); err != nil {
			t.Error(err)
		}
		a, _ := json.Marshal(p)
		b, _ := json.Marshal(want[i])
		if string(a) != string(b) || p.Key() != want[i].Name {
			t.Errorf("%s\nwant %s", a, b)
		}
		roundTrip(t, p)
	}
}

// Validation errors that can only occur in Go values, not in manifests.
func TestClusterValidate(t *testing.T) {
	all := mustSelector(t, "")
	for _, c := range []struct {
		name, paths string
		rule        ClusterRule
	}{
		{"good", "", ClusterRule{Peers: []ClusterPeer{{Namespaces: all}}, Ports: []Port{{Port: 80}}}},
		{"pods of no namespace", "spec.egress[0].to[0].pods.namespaceSelector", ClusterRule{Peers: []ClusterPeer{{Pods: all}}}},
		{"networks", "spec.egress[0].to[0].networks[0] spec.egress[0].to[0].networks[1]",
			ClusterRule{Peers: []ClusterPeer{{Networks: []netip.Prefix{{}, netip.MustParsePrefix("10.0.0.1/8")}}}}},
		{"names", "spec.egress[0].to[0].domainNames[0] spec.egress[0].to[0].domainNames[1]",
			ClusterRule{Peers: []ClusterPeer{{DomainNames: []string{"A.io", "a.io."}}}}},
		{
			"ports",
			"spec.egress[0].protocols[0].tcp.destinationPort spec.egress[0].protocols[1] spec.egress[0].protocols[2] spec.egress[0].protocols[3]",
			ClusterRule{
				Peers: []ClusterPeer{{Namespaces: all}},
				Ports: []Port{
					{},
					{Protocol: "ICMP", Port: 1},
					{Name: "a", Port: 1},
					{Name: "a", Protocol: clusterparts.TCP},
				},
			},
		},
	} {
		c.rule.Action = Accept
		err := ClusterPolicy{
			Name:    "c",
			Tier:    Admin,
			Subject: ClusterPeer{Namespaces: all},
			Egress:  []ClusterRule{c.rule},
		}.Validate()

		var got []string
		for _, fe := range fieldErrors(err) {
			got = append(got, fe.Path)
		}

		if !slices.Equal(got, strings.Fields(c.paths)) {
			t.Errorf("%s: %q\n%v", c.name, got, err)
		}
	}
}
