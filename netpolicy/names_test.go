package netpolicy

import (
	"encoding/json"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

var (
	sandboxAddr  = netip.MustParseAddr("10.0.0.1")
	sandboxRange = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/16")}
)

// newNamesTracker has one pod in each of the namespaces sandbox, shop and bank, whose label app is its namespace.
func newNamesTracker(t *testing.T) *Tracker {
	tracker := newTracker(t, TrackerConfig{})
	addr := sandboxAddr
	for _, name := range []string{"sandbox", "shop", "bank"} {
		labels := clusterparts.Labels{"app": name}
		err := errors.Join(tracker.SetNamespace(clusterparts.Namespace{Name: name, Labels: labels}),
			tracker.SetPod(clusterparts.Pod{Namespace: name, Name: "p", Labels: labels, Addrs: []netip.Addr{addr}}))
		if err != nil {
			t.Fatal(err)
		}
		addr = addr.Next()
	}

	return tracker
}

func sandboxPolicy(name string, tier Tier, rules ...ClusterRule) ClusterPolicy {
	subject := ClusterPeer{Namespaces: selectingApp("sandbox")}
	return ClusterPolicy{Name: name, Tier: tier, Subject: subject, Egress: rules}
}

func selectingApp(app string) *clusterparts.Selector {
	selector, _ := clusterparts.NewSelector(clusterparts.Labels{"app": app})
	return selector
}

func TestNamesFollowTheRules(t *testing.T) {
	rule := func(action Action, peer ClusterPeer) ClusterRule {
		return ClusterRule{Action: action, Peers: []ClusterPeer{peer}}
	}
	network := func(text string) ClusterPeer {
		return ClusterPeer{Networks: []netip.Prefix{netip.MustParsePrefix(text)}}
	}

	all := new(clusterparts.Selector)
	good := rule(Accept, ClusterPeer{DomainNames: []string{"good.test", "*.wild.test"}})
	shop := rule(Accept, ClusterPeer{Namespaces: all, Pods: selectingApp("shop")})
	onePort := rule(Deny, network("0.0.0.0/0"))
	onePort.Ports = []Port{{Port: 25}}

	const names = "GOOD.test. a.b.wild.test "
	for title, c := range map[string]struct {
		admin, baseline []ClusterRule
		isolated        bool
		want            string
	}{
		"no rules":          {want: "sandbox"},
		"names":             {admin: []ClusterRule{good, rule(Deny, network("0.0.0.0/0"))}, want: names + "sandbox"},
		"pods":              {admin: []ClusterRule{shop}, want: "sandbox shop"},
		"all addresses":     {admin: []ClusterRule{rule(Accept, network("0.0.0.0/0"))}, want: "sandbox"},
		"behind a denial":   {admin: []ClusterRule{rule(Deny, network("0.0.0.0/0")), good, shop}, want: "sandbox"},
		"another family":    {admin: []ClusterRule{rule(Deny, network("::/0")), good}, want: names + "sandbox"},
		"one port denied":   {admin: []ClusterRule{onePort, good, shop}, want: names + "sandbox shop"},
		"pods denied":       {admin: []ClusterRule{rule(Deny, ClusterPeer{Namespaces: all}), good, shop}, want: names + "sandbox"},
		"passed":            {admin: []ClusterRule{rule(Pass, network("0.0.0.0/0")), good}, baseline: []ClusterRule{shop}, want: "sandbox shop"},
		"baseline":          {baseline: []ClusterRule{good}, want: names + "sandbox"},
		"baseline isolated": {baseline: []ClusterRule{good, shop}, isolated: true, want: "sandbox bank"},
	} {
		tracker := newNamesTracker(t)
		restricting := sandboxPolicy("restricting", Baseline)
		restricting.RestrictDNS = true
		err := errors.Join(tracker.SetClusterPolicy(restricting), tracker.Sync(1),
			tracker.SetClusterPolicy(sandboxPolicy("admin", Admin, c.admin...)),
			tracker.SetClusterPolicy(sandboxPolicy("baseline", Baseline, c.baseline...)))
		if c.isolated {
			egress := []Rule{{Peers: []Peer{{Namespaces: selectingApp("bank")}}}}
			isolating := NetworkPolicy{Namespace: "sandbox", Name: "p", PodSelector: all, Egress: egress}
			err = errors.Join(err, tracker.SetPolicy(isolating))
		}
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		allowed := tracker.Names(sandboxAddr, sandboxRange)
		for _, name := range []string{"GOOD.test.", "a.good.test", "a.b.wild.test", "wild.test", `a\.wild.test`, "."} {
			if allowed.Allows(name) {
				got = append(got, name)
			}
		}
		for _, namespace := range []string{"sandbox", "shop", "bank", "none"} {
			if allowed.AllowsNamespace(namespace) {
				got = append(got, namespace)
			}
		}

		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %q are allowed; want %s", title, got, c.want)
		}
	}
}

func TestWhoseNamesAreRestricted(t *testing.T) {
	tracker := newNamesTracker(t)
	expect := func(when string, want ...string) {
		t.Helper()
		var got []string
		for _, client := range []string{"10.0.0.1", "10.0.0.2", "10.0.9.9", "192.0.2.1"} {
			if tracker.Names(netip.MustParseAddr(client), sandboxRange) != nil {
				got = append(got, client)
			}
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v are restricted; want %v", when, got, want)
		}
	}

	expect("before the first Sync", "10.0.0.1", "10.0.0.2", "10.0.9.9")

	p := sandboxPolicy("p", Admin, ClusterRule{Action: Accept, Peers: []ClusterPeer{{DomainNames: []string{"a.test"}}}})
	if err := errors.Join(tracker.SetClusterPolicy(p), tracker.Sync(1)); err != nil {
		t.Fatal(err)
	}
	expect("without RestrictDNS")

	p.Annotations = clusterparts.Labels{AnnotationRestrictDNS: "yes"}
	if err := tracker.SetClusterPolicy(p); err == nil || !strings.Contains(err.Error(), AnnotationRestrictDNS) {
		t.Errorf("an invalid annotation gives %v", err)
	}
	expect("with an invalid annotation", "10.0.0.1", "10.0.9.9")

	if err := tracker.DeleteClusterPolicy("p"); err != nil {
		t.Fatal(err)
	}
	expect("after the deletion")
}

func TestRestrictDNSInJSON(t *testing.T) {
	p := sandboxPolicy("p", Admin)
	p.RestrictDNS = true
	data, err := json.Marshal(p)
	if err != nil || !strings.Contains(string(data), `"`+AnnotationRestrictDNS+`":"true"`) {
		t.Fatalf("%s, %v", data, err)
	}

	var read ClusterPolicy
	if err := json.Unmarshal(data, &read); err != nil || !read.RestrictDNS || read.Annotations != nil {
		t.Errorf("%+v, %v", read, err)
	}
}

func TestPublicNamesNeedARuleForAllAddresses(t *testing.T) {
	rule := func(action Action, network string) ClusterRule {
		peer := ClusterPeer{Networks: []netip.Prefix{netip.MustParsePrefix(network)}}
		return ClusterRule{Action: action, Peers: []ClusterPeer{peer}}
	}

	tracker, fence := newNamesTracker(t), sandboxPolicy("fence", Admin, rule(Deny, "10.0.0.0/8"))
	fence.PublicDNS = true
	if fence.Validate() == nil {
		t.Error("PublicDNS is valid without RestrictDNS")
	}

	fence.RestrictDNS = true
	data, _ := json.Marshal(fence)
	var read ClusterPolicy
	if err := json.Unmarshal(data, &read); err != nil || read.Annotations != nil {
		t.Fatalf("%+v, %v", read, err)
	}
	if err := errors.Join(tracker.SetClusterPolicy(read), tracker.Sync(1)); err != nil {
		t.Fatal(err)
	}

	expect := func(want bool, rules ...ClusterRule) {
		t.Helper()
		if err := tracker.SetClusterPolicy(sandboxPolicy("list", Admin, rules...)); err != nil {
			t.Fatal(err)
		}

		names := tracker.Names(sandboxAddr, sandboxRange)
		if names.Allows("_srv.Example.COM.") != want || names.AllowsNamespace("sandbox") {
			t.Errorf("want %v for a public name, and the namespace hidden", want)
		}
		for _, name := range []string{".", "node.", "a.INTERNAL.", "1.0.0.10.in-addr.arpa.", "*.bank.svc.example.com"} {
			if names.Allows(name) {
				t.Errorf("%s is allowed", name)
			}
		}
	}

	expect(false)
	expect(true, rule(Accept, "0.0.0.0/0"))
	expect(true, rule(Deny, "192.0.2.0/24"), rule(Accept, "::/0"))
	expect(false, rule(Accept, "128.0.0.0/1"))
	expect(false, rule(Deny, "0.0.0.0/0"), rule(Accept, "0.0.0.0/0"))
}
