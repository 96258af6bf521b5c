package netpolicy

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func manifestOf(metadata, spec string) string {
	return `{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{` + metadata + `},"spec":{` +
		spec + `}}`
}

// Decode reports exactly the expected paths.
func TestDecodeFaults(t *testing.T) {
	named := `"name":"p","namespace":"a"`
	sel := `"podSelector":{},`
	for _, c := range []struct{ name, doc, paths string }{
		{"unknown field", manifestOf(named, sel+`"ingres":[]`), "spec.ingres"},
		{"wrong case", manifestOf(named, sel+`"policytypes":[]`), "spec.policytypes"},
		{"doubled field", manifestOf(named, sel+`"ingress":[],"ingress":[]`), "spec.ingress"},
		{"ports inside a peer", manifestOf(named, sel+`"ingress":[{"from":[{"podSelector":{},"ports":[{"port":80}]}]}]`), "spec.ingress[0].from[0].ports"},
		{"to in ingress", manifestOf(named, sel+`"ingress":[{"to":[]}]`), "spec.ingress[0].to"},
		{"empty peer", manifestOf(named, sel+`"ingress":[{"from":[{}]}],"egress":[{"to":[{}]}]`), "spec.ingress[0].from[0] spec.egress[0].to[0]"},
		{"block beside a selector", manifestOf(named, sel+`"ingress":[{"from":[{"podSelector":{},"ipBlock":{"cidr":"10.0.0.0/8"}}]}]`), "spec.ingress[0].from[0]"},
		{
			"blocks",
			manifestOf(named,
				sel+
					`"ingress":[{"from":[{"ipBlock":{"cidr":"10.0.0.1/8"}},{"ipBlock":{"cidr":"010.0.0.0/8"}},{"ipBlock":{"cidr":"::ffff:10.0.0.0/104"}},{"ipBlock":{}},{"ipBlock":{"cidr":"10.0.0.0/8","except":["10.0.0.0/8","11.0.0.0/9","x","10.1.0.0/16"]}}]}]`),
			"spec.ingress[0].from[0].ipBlock.cidr spec.ingress[0].from[1].ipBlock.cidr spec.ingress[0].from[2].ipBlock.cidr spec.ingress[0].from[3].ipBlock.cidr spec.ingress[0].from[4].ipBlock.except[0] spec.ingress[0].from[4].ipBlock.except[1] spec.ingress[0].from[4].ipBlock.except[2]",
		},
		{
			"blocks, their meaning",
			manifestOf(named,
				sel+
					`"ingress":[{"from":[{"ipBlock":{"cidr":"10.0.0.1/8"}},{"ipBlock":{"cidr":"::ffff:10.0.0.0/104"}},{"ipBlock":{"cidr":"10.0.0.0/8","except":["10.0.0.0/8","11.0.0.0/9","fd00::/8","10.1.0.0/16","10.2.0.1/16"]}}]}]`),
			"spec.ingress[0].from[0].ipBlock.cidr spec.ingress[0].from[1].ipBlock.cidr spec.ingress[0].from[2].ipBlock.except[0] spec.ingress[0].from[2].ipBlock.except[1] spec.ingress[0].from[2].ipBlock.except[2] spec.ingress[0].from[2].ipBlock.except[4]",
		},
		{
			"ports",
			manifestOf(named,
				sel+
					`"ingress":[{"ports":[{"port":0},{"port":65536},{"port":-1},{"port":""},{"port":80,"endPort":0},{"protocol":""}]}]`),
			"spec.ingress[0].ports[0].port spec.ingress[0].ports[1].port spec.ingress[0].ports[2].port spec.ingress[0].ports[3].port spec.ingress[0].ports[4].endPort spec.ingress[0].ports[5].protocol",
		},
		{
			"ports, their meaning",
			manifestOf(named,
				sel+
					`"ingress":[{"ports":[{"port":80,"endPort":79},{"port":"web","endPort":80},{"endPort":80},{"protocol":"tcp"},{"protocol":"ICMP"},{"port":"Web"},{"port":"80"},{"port":"a--b"},{"port":"-a"},{"port":"abcdefghijklmnop"}]}]`),
			"spec.ingress[0].ports[0].endPort spec.ingress[0].ports[1].endPort spec.ingress[0].ports[2].endPort spec.ingress[0].ports[3].protocol spec.ingress[0].ports[4].protocol spec.ingress[0].ports[5].port spec.ingress[0].ports[6].port spec.ingress[0].ports[7].port spec.ingress[0].ports[8].port spec.ingress[0].ports[9].port",
		},
		{"types", manifestOf(named, sel+`"policyTypes":["Ingress","ingress","Both"]`), "spec.policyTypes[1] spec.policyTypes[2] spec.policyTypes"},
		{
			"selectors",
			manifestOf(named,
				`"podSelector":{"matchLabels":{"a b":"c"}},"ingress":[{"from":[{"namespaceSelector":{"matchExpressions":[{"key":"k","operator":"In"}]}}]}]`),
			"spec.podSelector.matchLabels spec.ingress[0].from[0].namespaceSelector.matchExpressions[0].values",
		},
		{"names", manifestOf(`"name":"P_","namespace":"a.b"`, sel), "metadata.namespace metadata.name"},
		{"no name", manifestOf(``, sel), "metadata.name"},
		{"wrong types", manifestOf(named, sel+`"ingress":[{"ports":[{"port":80.5,"protocol":6}]}],"egress":{}`), "spec.egress spec.ingress[0].ports[0].port spec.ingress[0].ports[0].protocol"},
		{"old version", strings.Replace(manifestOf(named, sel), "networking.k8s.io/v1", "extensions/v1beta1", 1), "apiVersion"},
		{"another kind", `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"x"},"spec":{}}`, "apiVersion kind"},
		{"a list, with paths of each", `{"apiVersion":"v1","kind":"List","items":[` + manifestOf(named, sel+`"policyTypes":["x"]`) + `,` + manifestOf(`"name":"q"`, `"x":1`) + `]}`, "spec.policyTypes[0] spec.x"},
		{"labels", manifestOf(named+`,"labels":{"-":"x","a":"b c"},"annotations":{"a b":"","Some.Thing/Like-This":"any thing"}`, sel), "metadata.labels metadata.labels metadata.annotations"},
		{"no type", `{}`, "apiVersion kind metadata.name"},
		{"no type, and more", `{"metadata":{"name":"p"},"spec":{"podSelector":{},"policyTypes":["x"],"y":1}}`, "apiVersion kind spec.policyTypes[0] spec.y"},
		{"no kind", `{"apiVersion":"networking.k8s.io/v1","metadata":{"name":"p"},"spec":{"podSelector":{}}}`, "kind"},
		{"no version", `{"kind":"NetworkPolicy","metadata":{"name":"p"},"spec":{"podSelector":{}}}`, "apiVersion"},
		{"no type in a List", `{"apiVersion":"v1","kind":"List","items":[{"metadata":{"name":"p"},"spec":{}}]}`, "apiVersion kind"},
		{"a list without version", `{"kind":"List","items":[]}`, "apiVersion"},
		{"a list of others", `{"apiVersion":"v1","kind":"PodList","items":[]}`, "apiVersion kind"},

		// No field is reported twice, and no fault hides another field's.
		{
			"values and meaning",
			manifestOf(named,
				sel+`"ingress":[{"ports":[{"port":70000},{"port":"way-too-long-port-name"},{"endPort":3}]}]`),
			"spec.ingress[0].ports[0].port spec.ingress[0].ports[1].port spec.ingress[0].ports[2].endPort",
		},
		{
			"shape, values and meaning",
			manifestOf(named+`,"creationTimestamp":"garbage","labels":{"-":"x"}`,
				`"policyTypes":["Foo"],"podSelector":{"matchLabels":{"a b":"c"}},"ingress":[{"ports":[{"port":0}]}]`),
			"metadata.creationTimestamp metadata.labels spec.policyTypes[0] spec.podSelector.matchLabels spec.ingress[0].ports[0].port",
		},
		{
			"a port that cannot be read",
			manifestOf(named,
				sel+
					`"ingress":[{"ports":[{"port":80.5,"endPort":90},{"port":80.5,"endPort":70000},{"port":"","endPort":90},{"port":80,"protocol":"tcp","endPort":79}]}]`),
			"spec.ingress[0].ports[0].port spec.ingress[0].ports[1].port spec.ingress[0].ports[1].endPort spec.ingress[0].ports[2].port spec.ingress[0].ports[3].protocol spec.ingress[0].ports[3].endPort",
		},
		{
			"peers that cannot be read",
			manifestOf(named,
				sel+
					`"ingress":[{"from":[{"podSelector":5},{"ipBlock":"10.0.0.0/8"},{"ipBlock":{"cidr":5,"except":["10.0.0.1/8"]}},{"ipBlock":"x","podSelector":{}},{"ipBlock":{"cidr":"10.0.0.0/8"},"namespaceSelector":[]},{"podSelektor":{}}]}]`),
			"spec.ingress[0].from[0].podSelector spec.ingress[0].from[1].ipBlock spec.ingress[0].from[2].ipBlock.cidr spec.ingress[0].from[2].ipBlock.except[0] spec.ingress[0].from[3] spec.ingress[0].from[3].ipBlock spec.ingress[0].from[4] spec.ingress[0].from[4].namespaceSelector spec.ingress[0].from[5] spec.ingress[0].from[5].podSelektor",
		},
		{"names that cannot be read", manifestOf(`"name":5,"namespace":[]`, sel+`"policyTypes":[5,"x"]`), "metadata.name metadata.namespace spec.policyTypes[0] spec.policyTypes[1]"},
		{"no metadata, no spec", `{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":[],"spec":5}`, "metadata spec"},
		{"not JSON", `{`, ""},
		{"no object", `[]`, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			doc := strings.ReplaceAll(c.doc, ",}", "}")
			_, err := Decode(strings.NewReader(doc))
			if err == nil {
				t.Fatal("taken")
			}

			var got []string
			for _, fe := range fieldErrors(err) {
				got = append(got, fe.Path)
			}

			slices.Sort(got)
			want := strings.Fields(c.paths)
			slices.Sort(want)
			if c.paths != "" && !slices.Equal(got, want) {
				t.Errorf("paths %q\nwant  %q\n%v", got, want, err)
			}
		})
	}
}

// An unnamed object is identified by its position.
func TestDecodeUnnamed(t *testing.T) {
	_, err := Decode(strings.NewReader(`{} {"apiVersion":"v1","kind":"List","items":[{}]}`))
	var got []string
	for _, fe := range fieldErrors(err) {
		got = append(got, fe.Object+": "+fe.Path)
	}

	if want := []string{"document 0: apiVersion", "document 0: kind", "document 0: metadata.name",
		"document 1 items[0]: apiVersion", "document 1 items[0]: kind",
		"document 1 items[0]: metadata.name"}; !slices.Equal(got, want) {
		t.Errorf("%q\n%v", got, err)
	}
}

// UnmarshalJSON and the items of a NetworkPolicyList need no apiVersion and kind.
func TestTypeOfItems(t *testing.T) {
	var p NetworkPolicy
	if err := json.Unmarshal([]byte(`{"metadata":{"name":"p"},"spec":{}}`), &p); err != nil || p.Key() != "default/p" {
		t.Errorf("%v %v", p.Key(), err)
	}
	if err := json.Unmarshal([]byte(`{"kind":"Pod","metadata":{"name":"p"}}`), &p); err == nil {
		t.Error("a Pod is taken")
	}

	o, err := Decode(
		strings.NewReader(`{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicyList","items":[{"metadata":{"name":"p"},"spec":{}}]}`),
	)
	if err != nil || len(o.Policies) != 1 {
		t.Errorf("%v %v", o, err)
	}
}

func fieldErrors(err error) (list []*clusterparts.FieldError) {
	if join, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // the join itself
		for _, e := range join.Unwrap() {
			list = append(list, fieldErrors(e)...)
		}
		return list
	}

	if fe := (*clusterparts.FieldError)(nil); errors.As(err, &fe) {
		list = append(list, fe)
	}

	return list
}

func TestDecodeGood(t *testing.T) {
	// Real kubectl output: a list of two policies, followed by another document.
	doc := `{"apiVersion":"v1","kind":"List","metadata":{"resourceVersion":""},"items":[{
	"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy",
	"metadata":{"annotations":{"kubectl.kubernetes.io/last-applied-configuration":"{}"},"creationTimestamp":"2026-01-02T03:04:05Z","generation":1,
		"labels":{"app":"db"},"name":"db","namespace":"prod","resourceVersion":"5","uid":"u","managedFields":[{"manager":"kubectl"}]},
	"spec":{"podSelector":{"matchLabels":{"role":"db"}},"policyTypes":["Ingress","Egress"],
		"ingress":[{"from":[{"ipBlock":{"cidr":"172.17.0.0/16","except":["172.17.1.0/24"]}},{"namespaceSelector":{"matchLabels":{"project":"myproject"}}},{"podSelector":{"matchLabels":{"role":"frontend"}}}],"ports":[{"protocol":"TCP","port":6379}]}],
		"egress":[{"to":[{"ipBlock":{"cidr":"10.0.0.0/24"}}],"ports":[{"protocol":"TCP","port":5978,"endPort":6000},{"port":"dns"}]}]}},
	` + manifestOf(`"name":"q"`, `"egress":[{}]`) + `]}
	` + manifestOf(`"name":"r","namespace":"x"`, `"podSelector":null`)

	o, err := Decode(strings.NewReader(doc))
	if err != nil {
		t.Fatal(err)
	}
	if len(o.Policies) != 3 {
		t.Fatalf("%d policies", len(o.Policies))
	}

	db, q, r := o.Policies[0], o.Policies[1], o.Policies[2]
	if db.Key() != "prod/db" || db.Labels["app"] != "db" ||
		fmt.Sprint(db.Egress[0].Ports) != "[5978-6000/TCP dns/TCP]" || fmt.Sprint(db.Types) != "[Ingress Egress]" {
		t.Errorf("%+v", db)
	}
	if q.Key() != "default/q" || !q.PodSelector.Empty() || fmt.Sprint(q.Types) != "[Ingress Egress]" {
		t.Errorf("defaults: %+v", q)
	}

	if !r.PodSelector.Empty() || fmt.Sprint(r.Types) != "[Ingress]" {
		t.Errorf("defaults: %+v", r)
	}

	for _, p := range o.Policies {
		roundTrip(t, p)
	}

	if o, err := Decode(strings.NewReader(" \n")); err != nil || len(o.Policies) != 0 {
		t.Errorf("nothing: %v %v", o, err)
	}
}

// roundTrip writes and reads a policy that was read before.
func roundTrip[T any](t testing.TB, p T) {
	t.Helper()
	data, err := json.Marshal(p)
	if err != nil {
		t.Fatal(err)
	}

	var q T
	if err := json.Unmarshal(data, &q); err != nil {
		t.Fatalf("%s: %v", data, err)
	}

	again, err := json.Marshal(q)
	if err != nil || string(again) != string(data) {
		t.Fatalf("%s\n%s\n%v", data, again, err)
	}
}

func TestRandomRoundTrip(t *testing.T) {
	for seed := range scale.Seeds(t, 200) {
		g := newGenerator(seed)
		p := g.policy(1)
		w := g.world()

		data, err := json.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}

		o, err := Decode(strings.NewReader(string(data)))
		if err != nil {
			t.Fatalf("%s: %v", data, err)
		}

		roundTrip(t, o.Policies[0])
		a, b := mustNew(t, w, p), mustNew(t, w, o.Policies...)
		for range 50 {
			if f := g.flow(); a.Allowed(f).Allow != b.Allowed(f).Allow {
				t.Fatalf("seed %d: %s%s%s", seed, a.Explain(f), b.Explain(f), data)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, c := range ruleTable {
		f.Add(manifestOf(`"name":"p"`, c.spec))
	}

	f.Add(`{"apiVersion":"v1","kind":"List","items":[{},{"kind":"NetworkPolicyList","items":[null]}]}`)
	for _, c := range clusterTable {
		f.Add(c.doc)
	}

	f.Add(manifestOf(`"name":"p","annotations":{"clusterparts.github.io/limits":"ingress[0]=100,egress[0]=4294967295"}`,
		`"ingress":[{}],"egress":[{"ports":[{"port":1,"endPort":9}]}]`))
	f.Fuzz(func(t *testing.T, doc string) {
		_, _ = DecodeOld(strings.NewReader(doc))
		o, _ := Decode(strings.NewReader(doc))
		for _, p := range o.ClusterPolicies {
			if err := p.Validate(); err != nil {
				t.Fatalf("Decode took what Validate refuses: %v", err)
			}
			roundTrip(t, p)
			checkPlanValid(t, Objects{ClusterPolicies: []ClusterPolicy{p}})
		}

		for _, p := range o.Policies {
			if err := p.Validate(); err != nil {
				t.Fatalf("Decode took what Validate refuses: %v", err)
			}
			roundTrip(t, p)
			checkPlanValid(t, Objects{Policies: []NetworkPolicy{p}})
		}
	})
}

// checkPlanValid checks that the decoded objects compile to a plan that the kernel would accept.
func checkPlanValid(t *testing.T, o Objects) {
	t.Helper()
	plan := newPolicies(t, tableWorld(), o).Compile(Target{})
	if err := plan.table.Validate(); err != nil {
		t.Fatal(err)
	}
}

// CIDRs that older API servers accepted are normalized.
func TestDecodeOld(t *testing.T) {
	for in, want := range map[string]string{
		"10.0.0.1/8":                        "10.0.0.0/8",
		"010.001.000.09/032":                "10.1.0.9/32",
		"::ffff:10.1.2.3/112":               "10.1.0.0/16",
		"::ffff:0:0/96":                     "0.0.0.0/0",
		"::ffff:10.0.0.0/95":                "::fffe:0:0/95",
		"00fd00:0000::00a:1/0112":           "fd00::a:0/112",
		"0.0.0.0/0":                         "0.0.0.0/0",
		"2001:db8::/64":                     "2001:db8::/64",
		"10.0.0/8":                          "",
		"10.0.0.256/8":                      "",
		"10.0.0.0/33":                       "",
		"fe80::1%0/64":                      "",
		strings.Repeat("0", 1<<20) + "x.0/": "",
	} {
		doc := manifestOf(`"name":"p"`, `"podSelector":{},"ingress":[{"from":[{"ipBlock":{"cidr":"`+in+`"}}]}]`)
		o, err := DecodeOld(strings.NewReader(doc))
		if want == "" {
			if len(fieldErrors(err)) != 1 {
				t.Errorf("%.50s: %v", in, o)
			}
			continue
		}

		if err != nil || o.Policies[0].Ingress[0].Peers[0].Block.CIDR.String() != want {
			t.Errorf("%s: %v %v, want %s", in, o, err, want)
		}

		if _, err := Decode(strings.NewReader(doc)); (err == nil) != (in == want) {
			t.Errorf("%s: strict: %v", in, err)
		}
	}

	exported := strings.TrimSuffix(manifestOf(`"name":"p"`, `"podSelector":{}`), "}") + `,"status":{}}`
	if _, err := DecodeOld(strings.NewReader(exported)); err != nil {
		t.Error(err)
	}

	_, err := Decode(strings.NewReader(exported))
	if len(fieldErrors(err)) != 1 || fieldErrors(err)[0].Path != "status" {
		t.Errorf("a status: %v", err)
	}

	doc := manifestOf(`"name":"p"`,
		`"podSelector":{},"ingress":[{"from":[{"ipBlock":{"cidr":"10.0.0.1/8","except":["::ffff:10.1.0.1/112","011.0.0.0/9"]}}]}]`)
	if _, err := DecodeOld(strings.NewReader(doc)); len(fieldErrors(err)) != 1 ||
		fieldErrors(err)[0].Path != "spec.ingress[0].from[0].ipBlock.except[1]" {
		t.Errorf("exceptions: %v", err)
	}
}
