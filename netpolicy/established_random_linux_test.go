package netpolicy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Open flows of both protocols and families meet random changes of policies, labels, names and pods, and restarts. Each
// direction must allow a flow by Allowed, either as the world is, or with the pod that has gone and the expired names.
func TestOpenFlowsAgainstEvaluator(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for seed := range scale.Seeds(t, 3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			r := newFlowRun(t, seed)
			for range 40 {
				for range 10 {
					r.openFlow()
				}
				r.change()
				r.check()
			}

			t.Logf("%v", r.seen)
			if r.seen["allowed"] == 0 || r.seen["forbidden"] == 0 {
				t.Error("the run has not seen both verdicts")
			}
		})
	}
}

var (
	flowApps  = []string{"a", "b", "c"}
	flowNames = []string{"x.a.example", "y.a.example", "x.b.example"}
)

// flowRun has two local pods, one of another node that comes and goes, and a host outside.
type flowRun struct {
	*site
	g     *generator
	cfg   Config
	e     *Enforcer
	ends  [4][]netip.Addr
	flows []*openFlow
	port  uint16

	pods    [3]clusterparts.Pod
	isGone  bool
	objects Objects

	former      clusterparts.Pod // the remote pod as it was last applied
	live, known map[domainAddr]bool
	steps       []string
	seen        map[string]int
}

type openFlow struct {
	Flow
	client, server net.Conn
	isOneWay       bool // UDP that the server never answers, so that conntrack does not call it established
	wasForbidden   bool
}

// replier is the server's end of a UDP flow.
type replier struct {
	*net.UDPConn
	client net.Addr
}

func (r replier) Write(b []byte) (int, error) { return r.WriteTo(b, r.client) }

func newFlowRun(t *testing.T, seed uint64) *flowRun {
	r := &flowRun{site: newSite(t), g: newGenerator(seed), seen: map[string]int{}}
	r.live, r.known = map[domainAddr]bool{}, map[domainAddr]bool{}
	for i := range r.pods {
		r.pods[i] = sitePod(i, flowApps[i])
		r.ends[i] = r.pods[i].Addrs
	}

	r.pods[2].Node = "node2"
	r.addOutside()
	r.ends[3] = []netip.Addr{netip.MustParseAddr("11.0.0.0"), netip.MustParseAddr("fe00::")}

	r.cfg = Config{NetNS: r.router.Path(), Node: "node1", PodLinks: []string{"pod0", "pod1"}}
	r.e = openEnforcer(t, r.cfg)
	r.apply()
	return r
}

// policies has a further pod whose policy selects all apps, since only selectors that exist are remembered of a pod.
func (r *flowRun) policies(withFormer bool) *Policies {
	w := siteWorld(r.pods[0], r.pods[1], sitePod(5, "anchor"))
	if !r.isGone {
		w.Pods = append(w.Pods, r.pods[2])
	} else if withFormer {
		w.Pods = append(w.Pods, r.former)
	}

	o := Objects{Policies: slices.Clone(r.objects.Policies), ClusterPolicies: slices.Clone(r.objects.ClusterPolicies)}
	anchor := ClusterPolicy{Name: "anchor", Tier: Admin, Subject: r.clusterPeer("anchor")}
	for _, app := range flowApps {
		o.Policies = append(o.Policies, onlyFrom(r.t, "anchor", app))
		anchor.Ingress = append(anchor.Ingress, ClusterRule{Action: Accept, Peers: []ClusterPeer{r.clusterPeer(app)}})
	}

	o.ClusterPolicies = append(o.ClusterPolicies, anchor)
	return newPolicies(r.t, w, o)
}

func (r *flowRun) clusterPeer(app string) ClusterPeer {
	return ClusterPeer{Namespaces: mustSelector(r.t, ""), Pods: mustSelector(r.t, "app="+app)}
}

func (r *flowRun) apply() {
	r.must(r.e.Apply(r.t.Context(), r.policies(false)))
	if !r.isGone {
		r.former = r.pods[2]
	}
}

func (r *flowRun) randomPolicies() (o Objects) {
	g := r.g
	everything := []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	for i := range g.IntN(4) {
		rule := Rule{Peers: []Peer{{Pods: mustSelector(r.t, "app="+pick(g, flowApps...))}}}
		if g.chance(30) {
			rule.Peers = append(rule.Peers, Peer{Block: &Block{CIDR: pick(g, everything...)}})
		}
		if g.chance(30) {
			rule.Ports = []Port{{Protocol: pick(g, clusterparts.TCP, clusterparts.UDP)}}
		}

		p := onlyFrom(r.t, pick(g, flowApps...), fmt.Sprint("p", i))
		p.Ingress = []Rule{rule}
		if g.chance(40) {
			p.Types, p.Ingress, p.Egress = []Direction{Egress}, nil, p.Ingress
		}
		o.Policies = append(o.Policies, p)
	}

	p := ClusterPolicy{Name: "all", Tier: pick(g, Admin, Baseline), Subject: r.clusterPeer(pick(g, flowApps...))}
	if g.chance(30) {
		p.Ingress = []ClusterRule{{Action: Deny, Peers: []ClusterPeer{r.clusterPeer(pick(g, flowApps...))}}}
	}
	if g.chance(60) {
		p.Egress = []ClusterRule{
			{Action: Accept, Peers: []ClusterPeer{{DomainNames: []string{pick(g, flowNames[0], "*.a.example")}}}},
			{Action: pick(g, Accept, Pass), Peers: []ClusterPeer{r.clusterPeer(pick(g, flowApps...))}},
			{Action: Deny, Peers: []ClusterPeer{{Networks: everything}}},
		}
	}

	o.ClusterPolicies = []ClusterPolicy{p}
	return o
}

func (r *flowRun) change() {
	g, ctx := r.g, r.t.Context()
	note := func(step ...any) { r.steps = append(r.steps, strings.TrimSpace(fmt.Sprintln(step...))) }

	switch {
	case g.chance(15):
		name, addrs := pick(g, flowNames...), r.ends[pick(g, 2, 3, 3)]
		note("resolved", name, addrs)
		r.must(r.e.Resolved(ctx, name, addrs, time.Hour))
		for _, a := range addrs {
			r.live[domainAddr{name, a}], r.known[domainAddr{name, a}] = true, true
		}
		r.must(r.e.judgeFlows(ctx, false)) // in case Resolved has met a listing
		return
	case g.chance(10):
		note("expired")
		expireAllNames(r.t.(*testing.T), r.e)
		clear(r.live)
		return
	case g.chance(25):
		note("restart")
		r.must(r.e.Close())
		r.e = openEnforcer(r.t, r.cfg)
		clear(r.live)
	}

	wasGone := r.isGone
	for range 1 + g.IntN(2) {
		switch i := g.IntN(len(r.pods)); g.IntN(3) {
		case 0:
			r.objects = r.randomPolicies()
			note("policies")
		case 1:
			r.pods[i].Labels = clusterparts.Labels{"app": pick(g, flowApps...)}
			note("label", i, r.pods[i].Labels)
		default:
			r.isGone = !r.isGone
			note("gone", r.isGone)
		}
	}

	r.apply()
	if wasGone && !r.isGone { // Apply leaves a new pod to the background
		r.must(r.e.judgeFlows(ctx, true))
	}
}

// allows reports whether the local ends of f allow it, each by any of the policies.
func (r *flowRun) allows(f Flow, versions ...*Policies) bool {
	isLocal := func(a netip.Addr) bool { return slices.Contains(slices.Concat(r.ends[:2]...), a) }
	egress, ingress := !isLocal(f.Src.Addr()), !isLocal(f.Dst.Addr())
	for _, p := range versions {
		d := p.Allowed(f)
		egress, ingress = egress || d.Egress.Allows(), ingress || d.Ingress.Allows()
	}
	return egress && ingress
}

func (r *flowRun) openFlow() {
	from, to, family := r.g.IntN(4), r.g.IntN(4), r.g.IntN(2)
	r.port++
	f := &openFlow{Flow: tcpFlow(r.ends[from][family], r.ends[to][family], 7000+r.port)}
	f.Proto = pick(r.g, clusterparts.TCP, clusterparts.UDP)
	if from == to || min(from, to) > 1 || r.isGone && max(from, to) == 2 || len(r.flows) >= 60 ||
		!r.allows(f.Flow, r.policies(false).withOverlay(nil, r.live)) {
		return
	}

	ctx, client, server := r.t.Context(), r.hosts[f.Src.Addr()], r.hosts[f.Dst.Addr()]
	if f.Proto == clusterparts.UDP {
		l, err := server.ListenPacket(ctx, "udp", f.Dst.String())
		r.must(err)
		f.client, err = client.DialContext(ctx, "udp", f.Dst.String())
		r.must(err)
		f.server = replier{l.(*net.UDPConn), f.client.LocalAddr()}
		f.isOneWay = r.g.chance(50)
	} else {
		l, err := server.Listen(ctx, "tcp", f.Dst.String())
		r.must(err)
		defer l.Close()

		f.client, err = client.DialContext(ctx, "tcp", f.Dst.String())
		r.must(err)
		f.server, err = l.Accept()
		r.must(err)

		// A probe of a forbidden connection would earn it a reset.
		must(r.t, f.client.(*net.TCPConn).SetKeepAlive(false), f.server.(*net.TCPConn).SetKeepAlive(false))
	}

	r.t.Cleanup(func() { f.client.Close(); f.server.Close() })
	r.expectData(f, f.client, f.server)
	r.flows = append(r.flows, f)
}

func (r *flowRun) expectData(f *openFlow, first, second net.Conn) {
	if f.isOneWay {
		first, second = f.client, f.server
	}
	if !deliversByte(first, second, true) || !f.isOneWay && !deliversByte(second, first, true) {
		r.fail(f, "is allowed, but carries no data")
	}

	// An acknowledgement that is still due at the next change would be lost, and the byte would be sent again.
	if c, ok := first.(*net.TCPConn); ok {
		raw, err := c.SyscallConn()
		r.must(err)
		r.must(raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_TCP, unix.TCP_QUICKACK, 1) }))
		r.must(err)
	}
}

func (r *flowRun) fail(f *openFlow, what string) {
	r.t.Fatalf("%v %s\n%s\nafter %s", f.Flow, what, r.policies(false).Explain(f.Flow), strings.Join(r.steps, "; "))
}

// check leaves half of the forbidden TCP connections idle, so that they can go on however long they are forbidden.
func (r *flowRun) check() {
	now, past := r.policies(false).withOverlay(nil, r.live), r.policies(true).withOverlay(nil, r.known)
	names := r.policies(false).withOverlay(nil, r.known)

	var probed []*openFlow
	for _, f := range r.flows {
		if r.allows(f.Flow, now, names, past) {
			r.seen["allowed"]++
			if f.wasForbidden {
				r.seen["revived"]++
			}
			if !r.allows(f.Flow, now) {
				r.seen["by the past"]++
			}

			f.wasForbidden = false
			if r.g.chance(50) {
				r.expectData(f, f.server, f.client)
			} else {
				r.expectData(f, f.client, f.server)
			}
			continue
		}

		f.wasForbidden = true
		if f.Proto == clusterparts.UDP || r.g.chance(50) {
			r.seen["forbidden"]++
			_, _ = f.client.Write([]byte("x"))
			if !f.isOneWay {
				_, _ = f.server.Write([]byte("x"))
			}
			probed = append(probed, f)
		}
	}

	for _, f := range probed {
		for _, c := range []net.Conn{f.client, f.server} {
			r.must(c.SetReadDeadline(time.Now().Add(time.Millisecond)))
			n, err := c.Read(make([]byte, 1))
			if n > 0 || f.Proto == clusterparts.UDP && !errors.Is(err, os.ErrDeadlineExceeded) {
				r.fail(f, "is forbidden, but carries data")
			}
		}
	}

	r.flows = slices.DeleteFunc(r.flows, func(f *openFlow) bool {
		return f.Proto == clusterparts.TCP && slices.Contains(probed, f) || r.g.chance(3)
	})
}
