package firewall

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var sample = Packet{
	Hook:        Input,
	In:          "eth0",
	Source:      netip.MustParseAddr("10.0.0.2"),
	Destination: netip.MustParseAddr("10.0.0.1"),
	Protocol:    "tcp",
	Port:        7000,
}

// pair is a host with a firewall, and a client that sends it the sample.
type pair struct {
	t            *testing.T
	host, client *netns.NS
}

func newPair(t *testing.T, tool string) *pair {
	nstest.Require(t)
	need.Programs(t, tool)

	p := &pair{t, must(netns.New()), must(netns.New())}
	t.Cleanup(func() { p.host.Close(); p.client.Close() })

	err := errors.Join(netns.Veth(p.host, "eth0", p.client, "eth0"),
		p.host.AddAddr("eth0", netip.PrefixFrom(sample.Destination, 24)),
		p.client.AddAddr("eth0", netip.PrefixFrom(sample.Source, 24)))
	if err != nil {
		t.Fatal(err)
	}

	listener := must(p.host.Listen(t.Context(), "tcp", ":7000"))
	t.Cleanup(func() { listener.Close() })

	return p
}

func (p *pair) run(input string, words ...string) (output []byte) {
	p.t.Helper()
	err := p.host.Do(func() (err error) {
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Stdin = strings.NewReader(input)
		output, err = cmd.Output()
		return err
	})

	if exit, isExit := errors.AsType[*exec.ExitError](err); isExit {
		p.t.Fatalf("%s: %s", input, exit.Stderr)
	}

	return output
}

// expect compares the trace with the kernel. All rules reject, and so the kernel always answers at once.
func (p *pair) expect(rules string, tables []*Table) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Minute)
	defer cancel()

	conn, err := p.client.DialContext(ctx, "tcp", net.JoinHostPort(sample.Destination.String(), "7000"))
	if err == nil {
		conn.Close()
	}

	drops := Trace(tables, sample)
	if (len(drops) > 0) != (err != nil) || len(drops) > 0 && drops[0].Doubt != "" {
		p.t.Errorf("%s: the kernel says %v, and the trace %+v", rules, err, drops)
	}
}

func TestNFTablesAgreesWithTheKernel(t *testing.T) {
	p := newPair(t, "nft")
	for _, rules := range []string{
		"tcp dport 7000 accept", "tcp dport 7001 accept", "udp dport 7000 accept", "tcp dport != 22 accept",
		"tcp dport { 22, 6000-8000 } accept", "tcp dport @ports accept", "udp dport != 22 accept",
		"meta l4proto { tcp, udp } th dport 7000 accept", "ip protocol tcp accept", "meta nfproto ipv6 accept",
		"ip saddr 10.0.0.0/24 accept", "ip saddr != 10.0.0.0/8 accept", "ip saddr 10.0.0.2-10.0.0.9 accept",
		"ip6 saddr != ::1 accept", "ip saddr . tcp dport { 10.0.0.2 . 7000 } accept",
		"ip saddr . tcp dport { 10.0.0.2 . 22, 10.0.0.3 . 7000 } accept",
		`iifname "eth*" accept`, `iifname "cpod*" accept`, "iif lo accept", `iif "eth0" counter accept`,
		"ct state { invalid, untracked } accept", "ct state new,established accept", "ct status dnat accept",
		"tcp dport vmap { 22 : accept, 7000 : jump open }", "tcp dport vmap { 7000 : jump empty }",
		"jump empty; accept", "jump leaves; accept", "goto empty", "fib daddr type local accept",
		"limit rate 1000/second accept", "limit rate over 1000/second accept", "icmp type echo-request accept",
		"tcp flags & (fin | syn | rst | ack) == syn accept", "tcp flags & (syn | ack) != syn accept",
		"tcp flags syn accept", "meta mark 1 accept", "meta pkttype multicast accept",
	} {
		p.run(`flush ruleset
			table inet wall {
				set ports { type inet_service; elements = { 7000 }; }
				chain open { accept; }
				chain empty { }
				chain leaves { return; reject with tcp reset; }
				chain input { type filter hook input priority 0; ct state established accept; `+rules+`; reject with tcp reset; }
			}`, "nft", "-f", "-")
		p.expect(rules, must(ParseNFTables(p.run("", "nft", "-j", "list", "ruleset"))))
	}
}

func TestIPTablesAgreesWithTheKernel(t *testing.T) {
	p := newPair(t, "iptables-nft-restore")
	for _, rule := range []string{
		"-p tcp --dport 7000 -j ACCEPT", "-p udp --dport 7000 -j ACCEPT", "-p tcp ! --dport 22 -j ACCEPT",
		"-p tcp -m multiport --dports 22,6000:8000 -j ACCEPT", "-p tcp -m multiport --dports 22,80 -j ACCEPT",
		"-s 10.0.0.0/24 -j ACCEPT", "! -s 10.0.0.2 -j ACCEPT", "-d 10.0.0.9 -j ACCEPT", "-i eth+ -j ACCEPT",
		"-i cpod+ -j ACCEPT", "! -i lo -j open", "-j empty", "-g empty", "-j RETURN", "-p tcp --syn -j ACCEPT",
		"-p tcp ! --syn -j ACCEPT", "-m conntrack --ctstate NEW -j ACCEPT",
		"-m conntrack --ctstate INVALID,DNAT -j ACCEPT",
		"-m addrtype --dst-type LOCAL -j ACCEPT", "-m addrtype --dst-type BROADCAST -j ACCEPT",
		`-m comment --comment "not -j DROP" -j ACCEPT`, "-m mark --mark 0x4000/0x4000 -j ACCEPT", "-f -j ACCEPT",
	} {
		p.run(fmt.Sprintf("*filter\n:open -\n:empty -\n-A open -j ACCEPT\n"+
			"-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT\n-A INPUT %s\n"+
			"-A INPUT -p tcp -j REJECT --reject-with tcp-reset\nCOMMIT\n", rule), "iptables-nft-restore")
		p.expect(rule, ParseIPTables("iptables", "ip", string(p.run("", "iptables-nft-save"))))
	}
}

func TestRuleThatIsNotUnderstoodIsADoubtOnlyIfItDecides(t *testing.T) {
	const unknown = "-A INPUT -m set --match-set friends src"
	for rules, want := range map[string]string{
		unknown + " -j ACCEPT":                      "[rule 1 of the chain INPUT]",
		unknown + " -j DROP":                        "[]",
		unknown + " -j LOG":                         "[]",
		unknown + " -j ACCEPT\n-A INPUT -j ACCEPT":  "",
		unknown + " -j DROP\n-A INPUT -j ACCEPT":    "[rule 1 of the chain INPUT]",
		"-A INPUT -j NFQUEUE --queue-num 1\n-A x !": "[rule 1 of the chain INPUT]",
	} {
		got := ""
		for _, drop := range Trace(ParseIPTables("iptables", "ip", "*filter\n:INPUT DROP [0:0]\n"+rules), sample) {
			got += "[" + drop.Doubt + "]"
		}
		if got != want {
			t.Errorf("%s: %q; want %q", rules, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("*filter\n:INPUT DROP\n:a -\n-A INPUT ! -s 10.0.0.0/8 -j a\n-A a -j a\n")
	f.Add(`{"nftables": [{"table": {"family": "inet"}}, {"chain": {"name": "a", "hook": "input"}}, {"rule": {"chain": "a",
		"expr": [{"match": {"op": "==", "left": {"concat": [{"meta": {"key": "iif"}}]}, "right": {"concat": ["a"]}}},
		{"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": [["new", {"jump": {"target": "a"}}]]}}}]}}]}`)

	f.Fuzz(func(_ *testing.T, text string) {
		tables, _ := ParseNFTables([]byte(text))
		Trace(append(tables, ParseIPTables("iptables", "ip", text)...), sample)
	})
}
