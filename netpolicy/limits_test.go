package netpolicy

import (
	"encoding/json"
	"strings"
	"testing"
)

// Limits round-trip through the annotation, and a malformed annotation is an error.
func TestLimitsInManifests(t *testing.T) {
	spec := `"podSelector":{},"ingress":[{"ports":[{"port":80}]},{"ports":[{"port":81}]}],"egress":[{}]`
	doc := func(limits string) string {
		return manifestOf(`"name":"p","annotations":{"a":"b","clusterparts.github.io/limits":"`+limits+`"}`, spec)
	}

	o, err := Decode(strings.NewReader(doc("ingress[1]=100, egress[0]=5")))
	if err != nil {
		t.Fatal(err)
	}

	p := o.Policies[0]
	if p.Ingress[0].Limit != 0 || p.Ingress[1].Limit != 100 || p.Egress[0].Limit != 5 || len(p.Annotations) != 1 {
		t.Errorf("%+v", p)
	}

	data, err := json.Marshal(p)
	if err != nil || !strings.Contains(string(data), `"clusterparts.github.io/limits":"egress[0]=5,ingress[1]=100"`) ||
		!strings.Contains(string(data), `"a":"b"`) {
		t.Errorf("%s %v", data, err)
	}

	roundTrip(t, p)
	for _, limits := range []string{
		"", "ingress[2]=1", "ingress[0]=0", "ingress[0]", "ingress[0]=4294967296", "ingress=1",
		"ingress[0]=1;egress[0]=1",
	} {
		_, err := Decode(strings.NewReader(doc(limits)))
		list := fieldErrors(err)
		if len(list) != 1 || list[0].Path != "metadata.annotations[clusterparts.github.io/limits]" {
			t.Errorf("%q: %v", limits, err)
		}
	}

	p.Annotations = map[string]string{AnnotationLimits: "ingress[0]=1"}
	if p.Validate() == nil {
		t.Error("limits stand in two places")
	}

	cluster := strings.Replace(namedClusterPolicy("c", tierAdmin+`,"subject":`+podsOf("x")+
		`,"ingress":[{"action":"Accept","from":[`+podsOf("y")+`]},{"action":"Deny","from":[`+podsOf("z")+`]}]`),
		`"metadata":{`, `"metadata":{"annotations":{"clusterparts.github.io/limits":"ingress[0]=7"},`, 1)

	c := clusterPolicies(t, cluster)[0]
	if c.Ingress[0].Limit != 7 || c.Validate() != nil {
		t.Errorf("%+v", c)
	}

	roundTrip(t, c)
	c.Ingress[1].Limit = 1
	if len(fieldErrors(c.Validate())) != 1 {
		t.Errorf("a limit of what is denied: %v", c.Validate())
	}
}

// The explanation names the limit that applies.
func TestWhichLimit(t *testing.T) {
	limited := func(name string, limit uint32, peers ...Peer) NetworkPolicy {
		return NetworkPolicy{
			Namespace:   "a",
			Name:        name,
			PodSelector: mustSelector(t, "app=y"),
			Types:       []Direction{Ingress},
			Ingress:     []Rule{{Peers: peers, Limit: limit}},
		}
	}

	few := limited("few", 5, Peer{Pods: mustSelector(t, "app=x")})
	more := limited("more", 10)

	free := limited("quite-free", 0)
	f := Flow{Src: addrPort(tableAddrs["x"] + ":1"), Dst: addrPort(tableAddrs["y"] + ":80")}
	for _, c := range []struct {
		policies []NetworkPolicy
		by, most string
	}{
		{[]NetworkPolicy{few}, "NetworkPolicy a/few ingress[0]", ", at most 5 a second"},
		{[]NetworkPolicy{few, more}, "NetworkPolicy a/more ingress[0]", ", at most 10 a second"},
		{[]NetworkPolicy{few, more, free}, "NetworkPolicy a/quite-free ingress[0]", ""},
	} {
		p := mustNew(t, tableWorld(), c.policies...)
		if got, want := p.Allowed(f).Ingress.String(), "rule ("+c.by+")"+c.most; got != want {
			t.Errorf("%q, want %q", got, want)
		}
		if text := p.Explain(f); !strings.HasSuffix(text, "ingress: allowed by "+c.by+c.most+"\n") {
			t.Error(text)
		}

		for _, x := range p.Lint() { // more of them let more pass
			if x.Problem == ChangesNothing {
				t.Errorf("lint: %v", x)
			}
		}
	}
}
