package zones

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// expected returns the combined verdict of the models of all gateways on the path, and the source that the server sees.
func (s *site) expected(
	z map[string]*Firewall, from, to string, v int, proto clusterparts.Protocol, port uint16,
) (string, Action, string) {
	src, why := s.addrs[from][v], ""
	for _, h := range s.gatewaysBetween(from, to) {
		if z[h.gateway] == nil {
			continue
		}

		d := z[h.gateway].Allowed(Packet{
			In:       h.in,
			Out:      h.out,
			Src:      src,
			Dst:      s.addrs[to][v],
			Protocol: proto,
			Port:     port,
		})

		why += fmt.Sprintf("; %s: %v", h.gateway, d)
		if d.Action == Reject && (proto == Ping || proto == clusterparts.UDP && h.in == "") {
			return "", Drop, why // neither a ping nor a local UDP sender sees the rejection
		} else if !d.Allow() {
			return "", d.Action, why
		}

		if d.Target.IsValid() {
			h.out = s.towards(h.gateway, d.Target.Addr())
		}

		if d.Masquerade {
			src = s.addrOn(h.gateway, h.out, v)
		} else if d.Target.IsValid() && h.in == h.out {
			return "", Drop, why + ", whose answer takes another way"
		}
	}

	return src.String(), Accept, why
}

// Real TCP, UDP and ICMP traffic between all hosts, over IPv4 and IPv6, matches the models.
func TestKernelAllFlows(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	z := map[string]*Firewall{"a": mustParse(t, tableA), "b": mustParse(t, tableB)}
	s.enforce("a", z["a"])
	s.enforce("b", z["b"])
	count := s.compareAllFlows(z)
	t.Logf("cells: %v", count)
	if count[Accept] < 20 || count[Drop] < 20 || count[Reject] < 20 {
		t.Errorf("too few of a kind: %v", count)
	}

	for _, h := range []struct {
		from, to string
		proto    clusterparts.Protocol
		port     uint16
		want     Action
		as       string
	}{ // what the tables are meant to say
		{"world", "web", clusterparts.TCP, 80, Accept, "world"},
		{"world", "inside", clusterparts.TCP, 22, Drop, ""},
		{"world", "bastion", clusterparts.TCP, 22, Accept, "world"},
		{"bastion", "inside", clusterparts.TCP, 22, Accept, "bastion"},
		{"web", "inside", clusterparts.TCP, 22, Drop, ""},
		{"inside", "world", clusterparts.TCP, 80, Accept, "a"}, // masqueraded
		{"web", "world", clusterparts.UDP, 80, Accept, "web"},  // not masqueraded
		{"inside", "far", clusterparts.TCP, 22, Accept, "inside"},
		{"inside", "far", clusterparts.TCP, 80, Drop, ""}, // a lets it go, b does not let it in
		{"far", "inside", clusterparts.UDP, 80, Accept, "far"},
	} {
		s.expectFlow(h.from, h.proto, h.to, h.port, h.want, h.as)
	}
}

// compareAllFlows compares the real outcome of every flow between all hosts with the gateways' models.
func (s *site) compareAllFlows(z map[string]*Firewall) map[Action]int {
	var wg sync.WaitGroup
	slots := make(chan struct{}, 100)
	count := map[Action]int{}
	for from := range s.hosts {
		for to := range s.hosts {
			if from == to {
				continue
			}

			for v := range 2 {
				for _, proto := range []clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP, Ping} {
					for i, port := range ports {
						if proto == Ping && i > 0 {
							continue
						} else if proto == Ping {
							port = 0
						}

						src, want, why := s.expected(z, from, to, v, proto, port)
						count[want]++

						timeout := answerTimeout
						if want == Drop {
							timeout = 200 * time.Millisecond
						}

						slots <- struct{}{}
						wg.Go(func() {
							defer func() { <-slots }()
							saw, got := s.probeFlow(from, proto, netip.AddrPortFrom(s.addrs[to][v], port), timeout)
							if got != want || got == Accept && proto != Ping && networkOf(from) != "" && saw != src {
								s.t.Errorf("%s > %s %v %s %d: the kernel says %s (seen as %q), not %s (%s)%s",
									from, to, s.addrs[to][v], proto, port, got, saw, want, src, why)
							}
						})
					}
				}
			}
		}
	}

	wg.Wait()
	return count
}

// The kernel and the model agree on a sequence of random firewalls with pods.
func TestKernelRandom(t *testing.T) {
	scale.Gate(t)

	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", nil)
	s.must(e.Sync(1))
	p := firewallGenerator{
		interfaces: []string{"wan", "dmz", "lan"},
		ports:      []string{"tcp/80", "tcp/22", "udp/80", "tcp/20-90", "tcp", "udp", "ping", "icmp"},
		apps:       2,
	}

	for v, net := range []string{"/24", "/64"} {
		for _, n := range networks {
			p.prefixes = append(p.prefixes, []string{n.v4, n.v6}[v]+[]string{"0", ""}[v]+net)
		}

		for _, h := range []string{"bastion", "inside", "far"} {
			p.prefixes = append(p.prefixes, s.addrs[h][v].String())
		}

		p.forwards = append(p.forwards, "tcp/20-30 to:"+netip.AddrPortFrom(s.addrs["web"][v], 20).String(),
			"udp/70-90 to:"+netip.AddrPortFrom(s.addrs["inside"][v], 12).String(),
			"tcp/80 to:"+netip.AddrPortFrom(s.addrs["web"][v], 22).String(),
			"udp/80 to:"+netip.AddrPortFrom(s.addrs["inside"][v], 80).String())
	}

	count := map[Action]int{}
	for seed := range scale.Seeds(t, 6) {
		r := rand.New(rand.NewPCG(10, seed))
		fw, text := p.random(t, r)
		for slices.ContainsFunc(fw.def.Rules, func(r Rule) bool {
			// Only routes can tell that To is another interface's zone.
			a := r.Target.Addr()
			return r.Action == Forward && fw.def.zoneName(fw.zoneOfEnd(a, s.towards("a", a))) != r.To
		}) {
			fw, text = p.random(t, r)
		}

		var pods []clusterparts.Pod
		for _, name := range []string{"web", "inside", "world"} {
			addrs := s.addrs[name]
			pod := clusterparts.Pod{
				Namespace: "n",
				Name:      name,
				Addrs:     addrs[:],
				Labels:    clusterparts.Labels{"app": fmt.Sprint(r.IntN(4))},
			}

			pods = append(pods, pod)
			if r.IntN(2) == 0 { // before or after the zones
				s.must(e.SetPod(pod))
			}
		}

		s.must(e.Apply(t.Context(), fw))
		for _, pod := range pods {
			s.must(e.SetPod(pod))
		}

		if d, err := e.Verify(t.Context()); len(d) > 0 || err != nil {
			t.Errorf("seed %d: drift: %v, %v", seed, d, err)
		}

		s.flushConntrack("a")
		for a, n := range s.compareAllFlows(map[string]*Firewall{"a": fw.With(pods...)}) {
			count[a] += n
		}

		if t.Failed() {
			t.Fatalf("seed %d\n%s%v", seed, text, pods)
		}
	}

	t.Logf("flows: %v", count)
}

// expectFlow tries one flow on both families. as names the host whose address the server must see; empty: any.
func (s *site) expectFlow(from string, proto clusterparts.Protocol, to string, port uint16, want Action, as string) {
	s.t.Helper()
	for v := range 2 {
		timeout := answerTimeout
		if want == Drop {
			timeout = 200 * time.Millisecond
		}
		saw, got := s.probeFlow(from, proto, netip.AddrPortFrom(s.addrs[to][v], port), timeout)
		if got != want || as != "" && saw != s.addrs[as][v].String() {
			s.t.Errorf("%s > %s %s %d by IPv%d: %s as %q, not %s as %s",
				from, to, proto, port, 4+2*v, got, saw, want, as)
		}
	}
}

func parseWithRules(t testing.TB, table string, lines ...string) *Firewall {
	return mustParse(t, table+strings.Join(lines, "\n"))
}

// A forward applies only to its source zone and allows nothing by itself. Nor does a port that another program
// publishes.
func TestKernelForward(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", mustParse(t, tableA))
	tcp := clusterparts.TCP
	s.expectFlow("world", tcp, "a", 8080, Accept, "world")
	s.expectFlow("far", tcp, "a", 8080, Drop, "") // of zone branch: it asks for a port of the gateway
	s.expectFlow("inside", tcp, "a", 8080, Reject, "")
	s.must(e.Apply(t.Context(), mustParse(t, strings.Replace(tableA, "tcp/80 tcp/8080 ping", "tcp/80 ping", 1))))
	s.expectFlow("world", tcp, "a", 8080, Drop, "") // it is translated, and no rule accepts the port that was asked for

	s.publish("a", nft.Prerouting, 2222, "inside", 22)
	s.expectFlow("world", tcp, "a", 2222, Drop, "")
	s.must(e.Apply(t.Context(), parseWithRules(t, tableA, "external internal accept tcp/22")))
	s.expectFlow("world", tcp, "a", 2222, Drop, "") // not the port that was asked for
	s.must(e.Apply(t.Context(), parseWithRules(t, tableA, "external internal accept tcp/2222")))
	s.expectFlow("world", tcp, "a", 2222, Accept, "world")
	s.expectFlow("world", tcp, "inside", 22, Drop, "")
}

// Each port of a forwarded range maps to its own server port, in the same range or in another.
func TestKernelForwardRange(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.serve("web", 8000, 8050, 8099, 9000, 9099)
	s.serve("a", 8100) // between both ranges

	table, web := strings.Split(tableA, "external   perimeter  forward")[0], s.addrs["web"]
	for _, a := range web {
		table += fmt.Sprintf("external perimeter forward tcp/8000-8099 to:%s\nexternal perimeter forward udp/8000-8099 to:%[1]s\nexternal perimeter forward tcp/8101-8200 to:%s\n",
			netip.AddrPortFrom(a, 8000), netip.AddrPortFrom(a, 9000))
	}

	e := s.enforce("a", parseWithRules(t, table, "external any accept tcp/8000-8300 udp/8000-8300"))
	for _, c := range []struct {
		port uint16
		tcp  Action
	}{
		{8000, Accept}, {8050, Accept}, {8099, Accept}, {8001, Reject}, {8100, Accept}, {8101, Accept}, {8200, Accept},
		{8150, Reject},
	} {
		s.expectFlow("world", clusterparts.TCP, "a", c.port, c.tcp, "")
	}

	s.expectFlow("world", clusterparts.UDP, "a", 8099, Accept, "world")
	s.expectFlow("inside", clusterparts.TCP, "a", 8050, Reject, "") // of another zone
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift %v, %v", d, err)
	}
}

// publish adds another program's DNAT rule for a port, for incoming or local traffic, as Docker does.
func (s *site) publish(on string, hook nft.Hook, port uint16, to string, toPort uint16) {
	s.t.Helper()
	var rules []nft.Rule
	for v, f := range nft.IPFamilies {
		at := nft.R4
		rules = append(rules, nft.Rule{ID: "publish" + f.Suffix, Exprs: slices.Concat(f.Match(), []nft.Expr{
			nft.LoadMeta(nft.L4Proto, nft.R0),
			nft.Compare(nft.Eq, nft.R0, "\x06"),
			nft.DstPort(nft.R0),
			nft.Compare(nft.Eq, nft.R0, nft.U16(port)),
			nft.LoadData(at, string(nft.Bytes(nil).Addr(s.addrs[to][v]))),
			nft.LoadData(at+f.Words, nft.U16(toPort)),
			f.DNAT(at, at+f.Words),
		})})
	}

	other, err := nft.Open(nft.Config{NetNS: s.hosts[on].Path(), Table: "other"})
	s.must(err)
	s.t.Cleanup(func() { other.Close() })

	_, err = other.Sync(s.t.Context(), &nft.Plan{
		Table:  "other",
		Chains: []nft.Chain{{Name: "publish", Type: nft.Nat, Hook: hook, Priority: nft.PriorityDNAT, Rules: rules}},
	})
	s.must(err)
}

// Locally sent packets get the zone of their final destination, even if another program translates them after routing
// and zones are defined only by interfaces.
func TestKernelHostTranslated(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const table = `
zone      trust  members
external  0      wan
internal  100    lan
from      to        action  what
`

	e := s.enforce("a", parseWithRules(t, table, "host external accept all"))
	s.publish("a", nft.Output, 2222, "inside", 22)
	s.expectFlow("a", clusterparts.TCP, "world", 2222, Drop, "")
	s.must(e.Apply(t.Context(), parseWithRules(t, table, "host internal accept tcp/2222 log",
		"host external accept tcp/80")))
	s.expectFlow("a", clusterparts.TCP, "world", 2222, Accept, "")
	s.expectFlow("a", clusterparts.TCP, "world", 80, Accept, "")
	s.expectFlow("a", clusterparts.TCP, "world", 22, Reject, "")
}

// A packet with a spoofed source from another zone is dropped, even if a rule would allow it.
func TestKernelSpoofed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", mustParse(t, tableA))

	for _, prefix := range []string{"10.1.0.66/32", "fd00:1::66/128", "10.9.9.9/32"} {
		s.hosts["world"].Addr("lo", prefix)
	}

	s.must(s.hosts["world"].Sysctl("net.ipv4.conf.all.rp_filter", "0"))
	send := func(from, to string) {
		s.must(s.hosts["world"].Do(func() error {
			c, err := net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(from)),
				net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to)))
			if err != nil {
				return err
			}
			defer c.Close()
			_, err = c.Write([]byte("x"))
			return err
		}))
	}

	arrived := make(chan string, 10)
	for _, at := range []string{"10.2.0.5:99", "[fd00:2::5]:99"} {
		u, err := s.hosts["web"].ListenPacket(t.Context(), "udp", at)
		s.must(err)
		defer u.Close()
		go func() {
			var buf [8]byte
			for _, from, err := u.ReadFrom(buf[:]); err == nil; _, from, err = u.ReadFrom(buf[:]) {
				arrived <- hostOf(from)
			}
		}()
	}

	s.must(e.Apply(t.Context(), parseWithRules(t, tableA, "internal perimeter accept udp/99",
		"external perimeter accept udp/99")))
	send("10.1.0.66:1", "10.2.0.5:99")
	send("[fd00:1::66]:1", "[fd00:2::5]:99")
	send("10.9.9.9:1", "10.2.0.5:99") // in no prefix: of the zone that has the interface
	if from := <-arrived; from != "10.9.9.9" {
		t.Errorf("%s came through", from)
	}

	c, err := e.Counters(t.Context())
	for end := time.Now().Add(answerTimeout); err == nil && c.Spoofed.Packets < 2 &&
		time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		c, err = e.Counters(t.Context()) // the IPv6 packet may still wait for neighbour discovery
	}

	if c.Spoofed.Packets != 2 || err != nil || c.Rules[len(c.Rules)-1].Packets != 1 {
		t.Errorf("%+v, %v", c, err)
	}
}

// A saved ruleset can be reloaded, as at boot, and gives the same verdicts from the first packet on, with no Enforcer
// running. The next Apply treats that table as foreign and replaces it.
func TestKernelListing(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	table := strings.NewReplacer("branch     80", "shop 70 within:perimeter pods:app=shop\nbranch 80", "lan ",
		"la* ").Replace(tableA)
	fw := parseWithRules(t, table, "external host accept tcp/22 limit:9/s log", "shop internal accept tcp/80",
		"external perimeter accept udp/8000-8001",
		"external perimeter forward udp/8000-8001 to:10.2.0.5:8000",
		"external perimeter forward udp/8000-8001 to:[fd00:2::5]:9000")
	s.serve("web", 8001, 9001)

	e, err := Open(Config{NetNS: s.hosts["a"].Path(), VerifyEvery: -1}) // it would repair the loaded table at once
	s.must(err)
	defer e.Close()

	bastion := s.addrs["bastion"]
	pod := clusterparts.Pod{
		Namespace: "n",
		Name:      "bastion",
		Addrs:     bastion[:],
		Labels:    clusterparts.Labels{"app": "shop"},
	}

	s.must(e.SetPod(pod))
	s.must(e.Sync(1))
	s.must(e.Apply(t.Context(), fw))
	saved := s.hosts["a"].Ruleset()
	s.hosts["a"].Nft("flush ruleset\n" + saved)
	s.flushConntrack("a")

	count := s.compareAllFlows(map[string]*Firewall{"a": fw.With(pod)})
	if count[Accept] < 20 || count[Drop] < 20 || count[Reject] < 20 {
		t.Errorf("too few of a kind: %v", count)
	}

	s.expectFlow("world", clusterparts.TCP, "a", 8080, Accept, "world")
	s.expectFlow("world", clusterparts.UDP, "a", 8001, Accept, "world")
	s.expectFlow("far", clusterparts.TCP, "a", 8080, Drop, "")
	if t.Failed() {
		t.Log(saved)
	}

	if d, err := e.Verify(t.Context()); err != nil || len(d) == 0 {
		t.Errorf("what nft has loaded is taken for ours: %v", err)
	}

	s.must(e.Apply(t.Context(), fw))
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("after Apply: drift %v, %v", d, err)
	}

	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")
	s.expectFlow("world", clusterparts.TCP, "inside", 22, Drop, "")
}
