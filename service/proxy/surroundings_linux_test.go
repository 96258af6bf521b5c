package proxy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// newLANLab has the client, the node and the one endpoint, 10.9.0.5, at one switch.
func newLANLab(t *testing.T) *lab {
	t.Parallel()
	n := nstest.New(t)
	l := &lab{t: t, client: n.Host("client"), node: n.Router("node"), pods: []*nstest.Host{n.Router("nas")}}

	lan := n.Switch("lan")
	n.Link(lan, l.node, "10.9.0.1/24")
	n.Link(lan, l.client, "10.9.0.2/24")
	n.Link(lan, l.pods[0], "10.9.0.5/24")
	l.node.SetSysctl("net.ipv4.conf.all.send_redirects", "0")
	l.node.SetSysctl("net.ipv4.conf.lan.send_redirects", "0")
	l.serve(l.pods[0], "10.9.0.5")
	return l
}

func TestKernelEndpointWithoutNode(t *testing.T) {
	l := newLANLab(t)
	l.client.Route("10.96.0.0/16", "10.9.0.1")
	s := web(endpoint("10.9.0.5"))
	s.Ports[0].NodePort = 30080

	for _, node := range []string{"here", ""} {
		p := l.open(Config{
			Node:      node,
			NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1")},
			Inside:    []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")},
		})
		l.apply(p, s)

		for _, addr := range []string{"10.9.0.1:30080", vip4} {
			if _, saw, err := askTCP(l.client, addr); err != nil || saw != "10.9.0.1" {
				t.Errorf("node %q, %s: the endpoint saw %q, %v", node, addr, saw, err)
			}
		}
		p.Close()
	}
}

// An endpoint without a node may be local too, and must then reach itself.
func TestKernelHairpinWithoutNode(t *testing.T) {
	l := newLab(t, 1)
	l.apply(l.open(Config{Node: "here", Inside: podNetworks}), web(l.endpoints[0], l.endpoints6[0]))
	for _, vip := range []string{vip4, vip6} {
		if _, _, err := askTCP(l.pods[0], vip); err != nil {
			t.Error(err)
		}
	}
}

// The node routes only one direction of a connection that belongs to no service.
func TestKernelAsymmetricRoute(t *testing.T) {
	for _, c := range []struct{ name, liberal, toPod, toClient string }{
		{"replies", "0", "10.9.0.5", "10.9.0.1"},
		{"replies, liberal", "1", "10.9.0.5", "10.9.0.1"},
		{"requests, liberal", "1", "10.9.0.1", "10.9.0.2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newLANLab(t)
			l.client.Addr("lo", "10.244.1.2/32")
			l.client.Route("10.244.2.2/32", c.toPod)
			l.pods[0].Addr("lo", "10.244.2.2/32")
			l.pods[0].Route("10.244.1.2/32", c.toClient)
			l.node.Route("10.244.1.2/32", "10.9.0.2")
			l.node.Route("10.244.2.2/32", "10.9.0.5")
			l.serve(l.pods[0], "10.244.2.2")

			p := l.open(Config{Inside: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}})
			l.node.SetSysctl("net.netfilter.nf_conntrack_tcp_be_liberal", c.liberal)
			l.apply(p, web())

			err := l.client.Do(func() error {
				dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(10, 244, 1, 2)}, Timeout: labTimeout}
				conn, err := dialer.Dial("tcp", "10.244.2.2:8080")
				if err != nil {
					return err
				}
				defer conn.Close()

				conn.SetDeadline(time.Now().Add(labTimeout))
				_, err = conn.Read(make([]byte, 100))
				return err
			})
			if s := p.Stats(); err != nil || s.Repairs > 0 {
				t.Errorf("%v, after %d repairs", err, s.Repairs)
			}
		})
	}
}

func TestKernelWarnsOfFirewalls(t *testing.T) {
	const input = "chain c { type filter hook input priority 0; policy drop; iif lo accept; %s; }"
	const withChains = "chain sane { %s; drop; }; chain pass { accept; }; " +
		"chain c { type filter hook input priority 0; policy drop; jump sane; tcp dport 8080 accept; }"
	const notLocal = "chain local { fib daddr type local return; drop; }; " +
		"chain c { type filter hook input priority 0; policy drop; jump local; %s; }"
	const forward = "chain docker { %s; }; chain c { type filter hook forward priority 0; jump docker; }"
	const raw = "chain c { type filter hook prerouting priority -300; %s; }"

	l := newSerialLab(t, 1)
	l.node.Ruleset() // skips without nft
	p := l.open(Config{})
	s := web(endpoint("10.9.0.1"), l.endpoints[0])
	s.Ports = s.Ports[:1]

	for i, c := range []struct{ chains, rules, want string }{
		{input, "tcp dport 30080 accept", "input chain: ip host c drops connections from other machines to the endpoint 10.9.0.1:8080"},
		{input, "tcp dport { 22, 443 } accept; ct state established accept", "input chain: "},
		{input, "tcp dport { 22, 8000-8079 } accept; udp dport 8080 accept", "input chain: "},
		{input, "tcp dport 8080 accept", ""},
		{input, "tcp dport { 22, 8080 } accept", ""},
		{input, "tcp dport { 22, 8000-9000 } accept", ""},
		{input, "ip saddr 10.0.0.0/8 tcp dport 8000-9000 accept", ""},
		{input, "ct status dnat accept", ""},
		{input, "iifname client accept", ""},
		{notLocal, "tcp dport 8080 accept", ""},
		{notLocal, "tcp dport 22 accept", "input chain: "},
		{withChains, "limit rate 100/second return", ""},
		{withChains, "ip saddr 10.0.0.0/8 tcp dport 8080 jump pass", ""},
		{withChains, "ip saddr 10.0.0.0/8 tcp dport 22 jump pass", "input chain: "},
		{withChains, "udp dport 53 limit rate 100/second return", "input chain: "},
		{forward, "iifname != pod0 oifname pod0 counter drop", "forward rule: "},
		{forward, "ip daddr 10.10.0.2 tcp dport 8080 accept; iifname != pod0 oifname pod0 drop", ""},
		{forward, "iifname != docker0 oifname docker0 drop", ""},
		{raw, "ip daddr 10.10.0.2 iifname != pod0 counter drop", "raw chain: "},
		{raw, "ip daddr 172.17.0.2 iifname != docker0 drop; ip saddr 192.0.2.9 drop", ""},
	} {
		l.node.Nft("table ip host; delete table ip host; table ip host { " + fmt.Sprintf(c.chains, c.rules) + "; }")
		if i == 0 {
			l.apply(p, s)
		} else {
			p.plane.(*nftablesPlane).owner.CheckHost() // as every 30 s
		}

		if got := p.Stats().HostWarnings; !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: %q", c.rules, got)
		}
	}
}

func TestKernelWarnsOfRulesOfIptables(t *testing.T) {
	need.Programs(t, "iptables-nft-restore")
	l := newSerialLab(t, 1)
	p := l.open(Config{})
	s := web(endpoint("10.9.0.1"))
	s.Ports = s.Ports[:1]
	l.apply(p, s)

	for rule, blocks := range map[string]bool{
		"-p tcp -m multiport --dports 22,443 -j RETURN":       true,
		"-p tcp -m multiport --dports 22,8000:9000 -j RETURN": false,
		"-p tcp -m multiport ! --dports 22,8080 -j ACCEPT":    true,
		"-p tcp -m multiport ! --dports 22,443 -j ACCEPT":     false,
		"-p tcp -m multiport --sports 22,8080 -j ACCEPT":      true,
		"-p tcp -m multiport --ports 22,8080 -j ACCEPT":       false,
		"-p tcp --dport 22 --tcp-option 2 -j RETURN":          true,
		"-p tcp --dport 8080 --tcp-option 2 -j ACCEPT":        false,
		"-p tcp ! --dport 8080 --tcp-option 2 -j ACCEPT":      true,
		"-p tcp --dport 0:9000 --tcp-option 2 -j ACCEPT":      false,
		"-m addrtype --dst-type LOCAL -j RETURN":              false,
	} {
		cmd := exec.Command("iptables-nft-restore")
		cmd.Stdin = strings.NewReader("*filter\n:own -\n-A INPUT -j own\n-A own " + rule + "\n-A own -j DROP\nCOMMIT\n")
		if err := l.node.Do(cmd.Run); err != nil {
			t.Fatalf("loading %s: %v", rule, err)
		}

		p.plane.(*nftablesPlane).owner.CheckHost()
		if got := p.Stats().HostWarnings; strings.HasPrefix(got, "input chain: ") != blocks {
			t.Errorf("%s: %q", rule, got)
		}
	}
}

func TestKernelReportsEndpointsOnLoopback(t *testing.T) {
	l := newLab(t, 0)
	p := l.open(Config{})
	l.apply(p, web(endpoint("127.0.0.1")))
	if problems := p.Problems(); len(problems) != 1 || !strings.Contains(problems[0].Reason, "loopback") {
		t.Errorf("the problems: %v", problems)
	}
}

func TestKernelRaisesCloseWaitOnRequest(t *testing.T) {
	const name = "net.netfilter.nf_conntrack_tcp_timeout_close_wait"
	l := newLab(t, 0)
	valueAfter := func(cfg Config) string {
		p := l.open(cfg)
		defer p.Close()
		return p.plane.(*nftablesPlane).owner.Sysctl(name)
	}

	got := valueAfter(Config{}) + " " + valueAfter(Config{RaiseCloseWait: true})
	l.node.SetSysctl(name, "90")
	got += " " + valueAfter(Config{RaiseCloseWait: true})
	if got != "60 3600 90" {
		t.Errorf("the values: %s", got)
	}
}

// Each client waits in a read, and the endpoints' machines are silent.
func TestKernelResetRemoved(t *testing.T) {
	l := newLab(t, 3)
	cfg := Config{
		Node: "elsewhere", ResetRemoved: true, OnClose: Keep,
		Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
	}
	serviceOf := func(pods ...int) clusterparts.Service {
		var endpoints []clusterparts.Endpoint
		for _, i := range pods {
			endpoints = append(endpoints, l.endpoints[i], l.endpoints6[i])
		}
		s := web(endpoints...)
		s.Slices[0].Ports[0].Port, s.Slices[1].Ports[0].Port = port+1, port+1
		return s
	}

	p := l.open(cfg)
	conns := make([][]net.Conn, len(l.pods))
	for i, pod := range l.pods {
		listener, err := pod.Listen(t.Context(), "tcp", fmt.Sprint(":", port+1))
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()

		s := serviceOf(0, 1, 2)
		for _, slice := range s.Slices {
			for j := range slice.Endpoints {
				slice.Endpoints[j].Ready = j == i
			}
		}
		l.apply(p, s)

		for _, from := range []*nstest.Host{l.client, l.node} {
			for _, vip := range []string{vip4, vip6} {
				c, err := from.DialContext(t.Context(), "tcp", vip)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				conns[i] = append(conns[i], c)
			}
		}
	}

	expect := func(when string, pod int, want error, wait time.Duration) {
		t.Helper()
		for _, c := range conns[pod] {
			c.SetReadDeadline(time.Now().Add(wait))
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, want) {
				t.Fatalf("%s, pod %d: %v", when, pod, err)
			}
		}
	}

	l.set(p, serviceOf(1, 2))
	expect("after the removal", 0, syscall.ECONNRESET, labTimeout)

	p.Close()
	p = l.open(cfg)
	l.set(p, serviceOf(1)) // incomplete input
	unready := serviceOf(2)
	unready.Slices[0].Endpoints[0].Ready, unready.Slices[1].Endpoints[0].Ready = false, false
	l.apply(p, unready)
	expect("after a restart", 1, syscall.ECONNRESET, labTimeout)
	expect("after a restart", 2, os.ErrDeadlineExceeded, 50*time.Millisecond)

	l.apply(p)
	expect("without the service", 2, syscall.ECONNRESET, labTimeout)

	p.Close()
	l.open(Config{})
	if l.table(nft.ProxyTable).Chain("removed") != nil {
		t.Error("the rules stay without the option")
	}
}
