package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// awaitTrouble waits until a node's row and metric have a warning whose reason contains a text, or with "" do not have
// it.
func (s *site) awaitTrouble(node, trouble, text string) {
	s.Helper()
	s.eventually(node+" reports "+trouble, func() error {
		row, err := s.nodes["n1"].Nodes.Get(s.ctx, node)
		reason, has := row.Value.Status.Warnings[trouble]
		if has != (text != "") || !strings.Contains(reason, text) || s.nodes[node].Stats().Troubles[trouble] != has {
			return errors.Join(err, fmt.Errorf("the reason is %q, want %q", reason, text))
		}
		return nil
	})
}

func (s *site) awaitPageState(node, text string) {
	s.Helper()
	s.eventually("the page of "+node, func() error {
		w := httptest.NewRecorder()
		s.nodes[node].Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/state.json", nil))
		if !strings.Contains(w.Body.String(), text) {
			return fmt.Errorf("lacks %s: %s", text, w.Body)
		}
		return nil
	})
}

// answerAsMachine listens on all addresses of a machine until stop is called.
func (s *site) answerAsMachine(name, address string) (stop func()) {
	l, err := s.host(name).Listen(s.ctx, "tcp", address)
	s.must(err)
	done := make(chan struct{})
	go func() { serveNameAndClient(l, name); close(done) }()
	return func() { l.Close(); <-done }
}

func TestNamesWhileTheNodeProcessIsAway(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.startNodes("n1", "n2")

	client, vips := s.startPod("client", "n2", "client"), s.putService("web").VIPs
	resolves := func() {
		t.Helper()
		for family := range vips {
			s.checkClusterNames(client, family, vips)
		}
	}

	s.must(s.nodes["n2"].Shutdown(s.ctx))
	resolves()
	s.startNodes("n2")

	s.eventually("n2 answers itself", func() error {
		resolves()
		if s.nodes["n2"].DNS.Stats().UDP == 0 {
			return errors.New("it has had no query")
		}
		return nil
	})
}

func TestHostPorts(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.startNodes("n1")
	p := podOn("n1", "web")
	p.Ports = append(p.Ports, clusterparts.PodPort{Name: "inbox", Port: inboxPort, Protocol: clusterparts.UDP})
	p.HostPorts = []scheduler.HostPort{
		{Port: 8080},
		{Port: inboxPort, Protocol: clusterparts.UDP},
		{Port: 81},
		{Port: 82, IP: netip.MustParseAddr("127.0.0.1")},
	}

	p.PortMappings = []workload.PortMapping{{Host: 81, Pod: 8080}, {Host: 82, Pod: 8080}}
	world := s.host("world")
	early, err := world.DialContext(s.ctx, "udp", netip.AddrPortFrom(s.machineAddrs(1)[0], inboxPort).String())
	s.must(err)
	defer early.Close()

	fmt.Fprint(early, "it leaves a flow that is not translated")
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, "default/web", p))
	s.awaitReady("web")

	web := s.runningPod("web")
	for i, addr := range s.machineAddrs(1) {
		port := netip.AddrPortFrom(addr, 8080)
		s.expectAnswer(world, port, "web", s.machineAddrs(worldHost)[i])
		s.expectAnswer(world, netip.AddrPortFrom(addr, 81), "web", s.machineAddrs(worldHost)[i])
		s.expectAnswer(s.host("n1"), port, "web", netip.Addr{})
		s.expectAnswer(web.sockets, port, "web", netip.Addr{})
	}

	s.expectAnswer(s.host("n1"), "127.0.0.1:82", "web", netip.Addr{})
	if got, err := fetchAnswer(s.ctx, world, netip.AddrPortFrom(s.machineAddrs(1)[0], 82)); err == nil {
		t.Errorf("a port at the loopback address answers the world with %q", got)
	}

	in := s.openInbox(web.sockets)
	s.eventually("the flow leads to the pod", func() error {
		fmt.Fprint(early, "later")
		if in.countPrefix("later") == 0 {
			return errors.New("nothing has arrived")
		}
		return nil
	})

	s.stored(s.nodes["n1"].Pods.Delete(s.ctx, "default/web"))
	defer s.answerAsMachine("n1", ":8080")()

	s.eventually("the port is the machine's again", func() error {
		ctx, cancel := context.WithTimeout(s.ctx, siteLimit/1000)
		defer cancel()
		got, err := fetchAnswer(ctx, world, netip.AddrPortFrom(s.machineAddrs(1)[0], 8080))
		if !strings.HasPrefix(got, "n1 ") {
			return errors.Join(err, fmt.Errorf("%q answers", got))
		}
		return nil
	})
}

// A machine routes between its networks only if it did so before the node came.
func TestMachineBecomesNoRouter(t *testing.T) {
	scale.Gate(t)

	for _, wasRouter := range []bool{false, true} {
		t.Run(fmt.Sprint("router=", wasRouter), func(t *testing.T) {
			s := newSite(t, ipv4)
			machine, world := s.host("n2"), s.host("world")
			s.hosts["other"] = s.net.Host("other")
			s.net.Link(machine, s.hosts["other"], "192.168.7.1/24", "192.168.7.2/24")
			s.hosts["other"].Route("default", "192.168.7.1")
			world.Route("default", s.machineAddrs(2)[0].String())
			machine.SetSysctl("net.ipv4.ip_forward", map[bool]string{false: "0", true: "1"}[wasRouter])
			defer s.answerAsMachine("other", ":80")()

			expectRouting := func() {
				t.Helper()
				if other := netip.MustParseAddrPort("192.168.7.2:80"); wasRouter {
					s.expectAnswer(world, other, "other", netip.Addr{})
				} else {
					s.expectSilence(world, other)
				}
			}

			s.startNodes("n1", "n2")
			expectRouting()
			s.must(s.nodes["n2"].Close())
			s.startNodes("n2") // it finds forwarding on
			expectRouting()
			web := s.startPod("web", "n2", "web")
			s.expectAnswer(world, web.echoAddr(0), "web", netip.Addr{})
			s.expectAnswer(web.sockets, "192.168.7.2:80", "other", web.Status.Addrs[0])
			s.must(s.nodes["n2"].Leave(s.ctx))
			expectRouting()
		})
	}
}

// A machine loses its routes for a moment in "netplan apply", which must not refuse a connection.
func TestAMissingRouteToAPodIsSilent(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.startNodes("n1", "n2")
	client, web := s.startPod("client", "n1", "client"), s.startPod("web", "n2", "web")
	s.settle()

	for family, prefix := range s.prefixesOf("n2") {
		s.expectAnswer(client.sockets, web.echoAddr(family), "web", netip.Addr{})

		// The node would put a deleted route back, so a rule hides the route.
		rule := netlink.NewRule()
		_, rule.Dst, _ = net.ParseCIDR(prefix.String())
		rule.Type = unix.FR_ACT_UNREACHABLE
		s.must(s.host("n1").WithNetlink(func(h *netlink.Handle) error { return h.RuleAdd(rule) }))

		ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
		_, err := fetchAnswer(ctx, client.sockets, web.echoAddr(family))
		cancel()
		if timeout, _ := errors.AsType[net.Error](err); timeout == nil || !timeout.Timeout() {
			t.Errorf("without a route to %v: %v", prefix, err)
		}
	}
}

func TestANodeThatAnybodyMayJoinSaysSo(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.startNodes("n1")
	s.awaitTrouble("n1", state.Unauthenticated, "set Config.Token")
	s.awaitPageState("n1", "set Config.Token")
}

func TestFirewallOnInputIsReported(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.host("n1").Ruleset() // skips without nft
	s.host("n1").Nft("table inet host { chain in { type filter hook input priority 0; policy drop; iif lo accept; }; }")
	s.host("n1").Nft(
		`table inet fine { chain on { type filter hook forward priority 0; policy drop; iifname "cpod*" accept; }; }`,
	)
	s.startNodes("n1")
	s.awaitTrouble("n1", state.HostMisconfigured, "inet host in drops")

	row, _ := s.nodes["n1"].Nodes.Get(s.ctx, "n1")
	if strings.Contains(row.Value.Status.Warnings[state.HostMisconfigured], "inet fine") {
		t.Errorf("a chain that accepts the pods is a trouble: %v", row.Value.Status.Warnings)
	}
}

func TestUnfilteredLinkIsReportedAndStopsNothing(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	n1 := s.host("n1")
	s.net.Link(n1, s.net.Host("cpodstray"))
	s.must(n1.Bridge("br9"))
	s.must(n1.Enslave("cpodstray", "br9"))

	s.startNodes("n1")
	s.admitOnly("db", "web")
	db, web, cron := s.startPod("db", "n1", "db"), s.startPod("web", "n1", "web"), s.startPod("cron", "n1", "cron")
	s.awaitAnswer(web.sockets, db.echoAddr(0))
	s.expectSilence(cron.sockets, db.echoAddr(0))
	s.awaitTrouble("n1", state.HostMisconfigured, "link cpodstray is a port of br9")
}

func TestUnreachablePodsAreReported(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	n1, n3, router := s.host("n1"), s.host("n3"), s.host("world")
	router.SetSysctl("net.ipv4.ip_forward", "1")
	s.must(n3.RemoveLink(uplink))
	s.net.Link(router, n3, "192.168.1.100/24", "192.168.1.3/24")
	n3.Route("default", "192.168.1.100")
	n1.Route("default", s.machineAddrs(worldHost)[0].String())

	s.configure = func(c *cluster.Config) {
		if c.Name == "n3" {
			c.Listen = "192.168.1.3:7000"
		}
	}

	s.startNodes("n1", "n3")
	s.startPod("far", "n3", "web")
	s.putService("web")
	s.awaitTrouble("n1", state.PodsUnreachable, "n3")
	s.awaitPageState("n1", `"problem":"its endpoints on n3 cannot be reached`)
	router.Route(s.prefixesOf("n3")[0].String(), "192.168.1.3")
	s.awaitTrouble("n1", state.PodsUnreachable, "")
}

func TestShadowedServiceIsReported(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.configure = func(c *cluster.Config) { c.PodNetwork = cluster.PodNetwork{Mode: cluster.SharedAddress} }
	stop := s.answerAsMachine("n1", ":8000")
	defer stop()

	s.startNodes("n1")
	s.startPod("web", "n1", "web")
	s.putService("web")
	s.awaitTrouble("n1", state.ServicesUnserved, "default/web: cannot listen")
	s.awaitPageState("n1", `"states":{"Unserved":1}`)
	stop()
	s.awaitTrouble("n1", state.ServicesUnserved, "")
}
