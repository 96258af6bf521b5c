package scenarios

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// With default settings, a cluster forms, grows, runs pods, and loses and retires servers.
func TestSlowIsNotBroken(t *testing.T) {
	scale.Gate(t)

	t.Run("links", func(t *testing.T) {
		atTokenSite(t, func(s *tokenSite) {
			s.network.SetLinks(memnet.Link{Latency: 200 * time.Millisecond, Loss: 0.01})
			slowSite{tokenSite: s}.run()
		})
	})
	t.Run("disks", func(t *testing.T) {
		scale.Nightly(t)
		atTokenSite(t, func(s *tokenSite) { slowSite{tokenSite: s, sync: 400 * time.Millisecond}.run() })
	})
}

type slowSite struct {
	*tokenSite
	sync time.Duration // of the store
}

func (s slowSite) join(token string, expect int, names ...string) {
	for _, name := range names {
		volume := disk.New()
		volume.Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.WriteSync || op.Kind == disk.Sync {
				time.Sleep(s.sync)
			}
			return disk.Fault{}
		})

		cfg := s.config(name, token, siteNodes...)
		cfg.BootstrapExpect, cfg.Failover = expect, 0
		cfg.Tune = func(p *cluster.Parts) {
			p.Proxy, p.DNS, p.Pressure = nil, nil, nil
			if p.Store != nil {
				p.Store.FS, p.Store.Dir = volume, "store"
			}
		}
		s.start(cfg)
	}

	for _, name := range names {
		check(s.t, s.nodes[name].WaitReady(s.limited(2*time.Minute)))
	}
}

func (s slowSite) run() {
	forServers, forWorkers := cluster.NewFoundingTokens()
	s.join(forServers, 3, siteNodes...)
	s.join(forServers, 0, "n4")
	s.join(forWorkers, 0, "w1")

	n4, ctx := s.nodes["n4"], s.limited(15*time.Minute)
	s.expectLogsEverywhere("n4", "n1")
	s.rollOut(n4, "default/web", workload.Set{Replicas: 5})
	check(s.t, s.nodes["w1"].CheckMajority(ctx))

	token := must(n4.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: cluster.ClientRole, Name: "admin"}))(s.t)
	outside := client.Config{Servers: s.addrsOf("n4"), Network: s.network.Host("outside")}
	c := must(remote.OpenWithToken(s.limited(time.Minute), outside, token))(s.t)
	defer c.Close()

	dead := n4.Store.Stats().Leader
	s.network.Host(dead).Crash(memnet.Silent)
	s.close(dead)
	time.Sleep(time.Minute)
	must(c.Nodes.Get(s.limited(time.Minute), dead))(s.t)
	check(s.t, c.Forget(s.limited(time.Minute), dead))
	s.rollOut(n4, "default/web", workload.Set{Replicas: 6})

	others := slices.DeleteFunc(slices.Clone(siteNodes), func(name string) bool { return name == dead })
	check(s.t, s.nodes["w1"].Shutdown(ctx))
	s.stopTogether((*cluster.Node).Leave, others...)
	s.rollOut(n4, "default/web", workload.Set{Replicas: 2})
}

func TestClientWithATokenOnASlowLink(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n1 := s.open("n1", cluster.NewCluster)
		token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ClientRole, Name: "admin"})
		outside := client.Config{Servers: s.addrsOf("n1"), Network: s.network.Host("outside")}

		slow := memnet.Link{Latency: 200 * time.Millisecond, Loss: 0.01}
		s.network.SetLink("n1", "outside", slow)
		s.network.SetLink("outside", "n1", slow)

		c := must(remote.OpenWithToken(s.limited(time.Minute), outside, token))(t)
		defer c.Close()

		// After a restart, the client renews its certificate within its dial.
		for range 3 {
			must(c.Nodes.Get(s.limited(time.Minute), "n1"))(t)
			check(t, c.Forget(s.limited(time.Minute), "unknown"))

			s.close("n1")
			time.Sleep(time.Minute)
			s.open("n1", "")
		}
	})
}
