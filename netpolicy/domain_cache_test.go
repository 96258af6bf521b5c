package netpolicy

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
)

// allowDomainsOnly restricts the egress of app web to the given domain names.
func allowDomainsOnly(t testing.TB, names ...string) ClusterPolicy {
	return ClusterPolicy{
		Name:    "names",
		Tier:    Admin,
		Subject: ClusterPeer{Namespaces: mustSelector(t, ""), Pods: mustSelector(t, "app=web")},
		Egress: []ClusterRule{
			{Action: Accept, Peers: []ClusterPeer{{DomainNames: names}}},
			{Action: Deny, Peers: []ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}}}},
		},
	}
}

// An address matches each name until that name's TTL expires, whether the policy or the answer came first.
func TestNamesAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTracker(t, TrackerConfig{})
		must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}),
			tr.SetPod(testPod("x", "web", "10.0.0.1", "fd00::1")))
		start := time.Now()

		resolved := func(name string, ttl time.Duration, addrs ...string) {
			t.Helper()
			var list []netip.Addr
			for _, a := range addrs {
				list = append(list, netip.MustParseAddr(a))
			}
			must(t, tr.Resolved(time.Now(), name, list, ttl))
		}

		check := func(at time.Duration, open ...string) {
			t.Helper()
			time.Sleep(time.Until(start.Add(at)))
			tr.Expire(time.Now())

			p, want := tr.Policies(), map[string]bool{}
			for _, a := range open {
				want[a] = true
			}

			for _, a := range []string{"8.0.0.1", "8.0.0.2", "8.0.0.3", "8.0.0.4", "2001:db8::1"} {
				f := Flow{Src: addrPort("10.0.0.1:1"), Dst: netip.AddrPortFrom(netip.MustParseAddr(a), 443)}
				if p.Allowed(f).Allow != want[a] {
					t.Errorf("after %v: %s", at, p.Explain(f))
				}
			}
		}

		resolved("WWW.a.example.", 30*time.Second, "::ffff:8.0.0.1", "8.0.0.2", "2001:db8::1")
		must(t, tr.SetClusterPolicy(allowDomainsOnly(t, "*.a.example", "b.example")))
		resolved("b.example", 10*time.Second, "8.0.0.1", "8.0.0.3")
		resolved("a.example", time.Hour, "8.0.0.4")         // not its own subdomain
		resolved("xb.example", time.Hour, "8.0.0.4")        // does not match b.example
		resolved("www.a.example", 5*time.Second, "8.0.0.2") // an earlier answer had a TTL of 30 s
		check(9999*time.Millisecond, "8.0.0.1", "8.0.0.2", "8.0.0.3", "2001:db8::1")
		check(10*time.Second, "8.0.0.1", "8.0.0.2", "2001:db8::1")
		resolved("www.a.example", 30*time.Second, "8.0.0.2")
		check(30*time.Second, "8.0.0.2")
		must(t, tr.SetClusterPolicy(allowDomainsOnly(t, "a.example")))
		check(31*time.Second, "8.0.0.4")
		must(t, tr.SetClusterPolicy(allowDomainsOnly(t, "b.example")))
		resolved("b.example", 0, "8.0.0.3")
		check(31*time.Second+minNameTTL-1, "8.0.0.3")
		check(31*time.Second + minNameTTL)
		if next := tr.Expire(time.Now()); !next.Equal(start.Add(40 * time.Second)) {
			t.Errorf("the next to age does at %v", next.Sub(start))
		}

		if next := tr.Expire(start.Add(2 * time.Hour)); !next.IsZero() {
			t.Errorf("nothing is left, but something ages at %v", next)
		}
	})
}

func TestNamesAreBounded(t *testing.T) {
	var n domainCache
	now := time.Unix(0, 0)
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{8, byte(i >> 16), byte(i >> 8), byte(i)}) }
	for i := range maxDomainAddrs {
		n.recordAnswer(now, "a.example", []netip.Addr{addr(i)}, time.Duration(maxDomainAddrs-i)*time.Minute)
	}

	last, more := domainAddr{"a.example", addr(maxDomainAddrs - 1)}, domainAddr{"a.example", addr(maxDomainAddrs)}
	changed := n.recordAnswer(now, "a.example", []netip.Addr{more.addr}, time.Hour*24)
	if fmt.Sprint(changed) != fmt.Sprint([]domainAddr{last, more}) || n.isCached(last) || !n.isCached(more) ||
		len(n.entries) != maxDomainAddrs {
		t.Errorf("%v, %d", changed, len(n.entries))
	}

	if gone := n.removeExpired(now.Add(10 * time.Minute)); len(gone) != 9 || len(n.entries) != maxDomainAddrs-9 {
		t.Errorf("%v", gone)
	}

	tr := newTracker(t, TrackerConfig{})
	for _, err := range []error{
		tr.Resolved(now, ".", nil, 0),
		tr.Resolved(now, "a.example", []netip.Addr{{}}, 0),
		tr.Resolved(now, "a.example", nil, -1),
	} {
		if fe := (*clusterparts.FieldError)(nil); !errors.As(err, &fe) {
			t.Errorf("%v is no FieldError", err)
		}
	}
}
