package scenarios

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

func TestNodeForwardsOnceItsMachineHasAResolver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{Seed: 1})
		defer network.Close()

		host, file := network.Host("n1"), filepath.Join(t.TempDir(), "resolv.conf")
		n, err := cluster.Open(cluster.Config{
			Name:            "n1",
			Dir:             t.TempDir(),
			Listen:          netip.AddrPortFrom(host.Addr(), 7000).String(),
			BootstrapExpect: 1,
			Network:         host,
			Tune:            func(p *cluster.Parts) { p.Forward = &dns.ForwardConfig{ResolvConf: file, Network: host} },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()

		time.Sleep(5 * time.Second)
		if n.DNS.Routes()["."] != nil {
			t.Fatal("the node forwards without a resolver")
		}

		if err := os.WriteFile(file, fmt.Append(nil, "nameserver ", network.Host("up").Addr()), 0o600); err != nil {
			t.Fatal(err)
		}

		time.Sleep(5 * time.Second)
		if routes := n.DNS.Routes(); routes["."] == nil || routes["cluster.local."] != n.Zone {
			t.Errorf("the routes are %v", routes)
		}
	})
}

func TestNodeAsksItsMachinesResolversInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{Seed: 1})
		defer network.Close()

		// The office's server knows all names, and is the slower one.
		host, file, text := network.Host("n1"), filepath.Join(t.TempDir(), "resolv.conf"), ""
		for _, name := range []string{"office", "public"} {
			zone := must(dns.NewZone(dns.ZoneConfig{Origin: "corp.test."}))(t)
			if name == "office" {
				check(t, zone.Set("*", dns.Record{Type: "A", Data: "10.0.0.8"}))
			}
			check(t, zone.Sync(0))

			server := must(dns.Open(dns.Config{
				Listen:  []string{":53"},
				Network: network.Host(name),
				Routes:  map[string]dns.Source{".": zone},
				Answered: func(context.Context, netip.Addr, string, []netip.Addr, time.Duration) error {
					time.Sleep(500 * time.Millisecond)
					return nil
				},
			}))(t)
			defer server.Close()
			text += fmt.Sprintln("nameserver", network.Host(name).Addr())
		}
		check(t, os.WriteFile(file, []byte(text), 0o600))

		n := must(cluster.Open(cluster.Config{
			Name:            "n1",
			Dir:             t.TempDir(),
			Listen:          netip.AddrPortFrom(host.Addr(), 7000).String(),
			BootstrapExpect: 1,
			Network:         host,
			Tune: func(p *cluster.Parts) {
				p.Forward = &dns.ForwardConfig{ResolvConf: file, Network: host}
				p.DNS.Recursion = []netip.Prefix{netip.PrefixFrom(host.Addr(), 32)}
			},
		}))(t)
		defer n.Close()

		for i := range 10 {
			request := must(new(mdns.Msg).SetQuestion(fmt.Sprint(i, ".corp.test."), mdns.TypeA).Pack())(t)
			var reply mdns.Msg
			check(t, reply.Unpack(must(n.DNS.Resolve(t.Context(), netip.AddrPortFrom(host.Addr(), 1), request))(t)))
			if len(reply.Answer) != 1 {
				t.Errorf("%v", &reply)
			}
		}
	})
}
