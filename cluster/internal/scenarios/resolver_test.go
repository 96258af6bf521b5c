package scenarios

import (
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
