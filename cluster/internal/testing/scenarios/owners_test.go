package scenarios

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type exposedApp struct {
	Host     string
	Services []string
}

var exposedApps = workload.Owner[exposedApp]{
	Prefix: "/apps/",
	Set:    func(exposedApp) (workload.Set, error) { return webSet(1, "1"), nil },
	Services: func(a exposedApp) (all []clusterparts.Service) {
		for _, name := range a.Services {
			all = append(all, clusterparts.Service{
				Name:  name,
				Type:  clusterparts.TypeLoadBalancer,
				Ports: webService().Ports,
			})
		}
		return all
	},
	Routes: func(a exposedApp) []workload.Route {
		if a.Host == "" {
			return nil
		}
		return []workload.Route{{Hosts: []string{a.Host}}}
	},
}

// listExposed returns the keys of all services and routes, and the number of addresses and ports that are taken.
func (s *simulation) listExposed(n *cluster.Node) (keys string, addresses int) {
	for _, prefix := range []string{n.Services.Prefix(), n.Routes.Prefix()} {
		for kv, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: prefix}) {
			check(s.t, err)
			keys += " " + strings.TrimPrefix(kv.Key, workload.Prefix)
		}
	}
	return strings.TrimSpace(keys),
		int(must(n.Store.Count(s.ctx, raftstore.Range{Prefix: workload.Prefix + "addresses/"}))(s.t))
}

func TestOwnerMakesServicesAndRoutesWithItsSet(t *testing.T) {
	onOneNode(t, cluster.Config{Controllers: []workload.Controller{exposedApps}}, func(s *simulation, n *cluster.Node) {
		apps := exposedApps.Table(n.Store)
		_, addresses := s.listExposed(n)
		putAndExpect := func(a exposedApp, want string) {
			t.Helper()
			must(apps.Put(s.ctx, "a/shop", a))(t)
			must(apps.Wait(s.ctx, "a/shop"))(t)
			if got, _ := s.listExposed(n); got != want {
				t.Fatalf("%q, want %q", got, want)
			}
		}

		putAndExpect(exposedApp{"shop.example", []string{"", "admin"}},
			"services/a/admin services/a/shop routes/a/shop")
		check(t, n.WaitRevision(s.ctx, n.Store.Revision()))
		if name := must(fetchName(s.ctx, n.Dialer, "shop.a:http"))(t); !strings.HasPrefix(name, "shop-") {
			t.Error(name)
		}
		if r := must(n.Routes.Get(s.ctx, "a/shop"))(t).Value; r.Service != "shop" || r.Owner != "/apps/a/shop" {
			t.Errorf("%+v", r)
		}

		// What the cluster has given a service stays, and nothing is written without a reason.
		balanced := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		must(n.Services.Update(s.ctx, "a/shop", func(s *clusterparts.Service) error {
			s.LoadBalancerIPs = balanced
			return nil
		}))(t)

		before := must(n.Services.Get(s.ctx, "a/shop"))(t)
		own := webService()
		own.Owner = "/apps/a/shop"
		must(n.Services.Put(s.ctx, "a/own", own))(t)
		putAndExpect(exposedApp{Services: []string{""}}, "services/a/own services/a/shop")
		time.Sleep(time.Second)

		after := must(n.Services.Get(s.ctx, "a/shop"))(t)
		if after.Revision != before.Revision || !slices.Equal(after.Value.LoadBalancerIPs, balanced) {
			t.Errorf("%+v became %+v", before, after)
		}

		must(n.Services.Delete(s.ctx, "a/shop"))(t)
		s.within(time.Second, "the service is back", func() bool {
			_, err := n.Services.Get(s.ctx, "a/shop")
			return err == nil
		})

		must(apps.Delete(s.ctx, "a/shop"))(t)
		s.expectNothingLeft(n)
		if keys, taken := s.listExposed(n); keys != "" || taken != addresses {
			t.Errorf("left: %q, and %d addresses of %d", keys, taken, addresses)
		}
	})
}

func TestOwnerLeavesTheServiceOfAnother(t *testing.T) {
	onOneNode(t, cluster.Config{Controllers: []workload.Controller{exposedApps}}, func(s *simulation, n *cluster.Node) {
		apps := exposedApps.Table(n.Store)
		for path, a := range map[string]exposedApp{
			"services[1].name":          {Services: []string{"", "shop"}},
			"services[0].metadata.name": {Services: []string{"A"}},
			"routes[0].hosts[0]":        {Host: "a b"},
		} {
			if _, err := apps.Put(s.ctx, "a/shop", a); !isFieldErrorFor(err, path) {
				t.Errorf("%s: %v", path, err)
			}
		}

		written := must(n.Services.Put(s.ctx, "a/shop", webService()))(t)
		must(apps.Put(s.ctx, "a/shop", exposedApp{Services: []string{""}}))(t)
		time.Sleep(10 * time.Second)

		status := must(apps.Status(s.ctx, "a/shop"))(t)
		if status.State != workload.Progressing || status.Available != 1 ||
			status.Message != "the name a/shop is taken by another service" ||
			must(n.Services.Get(s.ctx, "a/shop"))(t).Revision != written {
			t.Errorf("%+v", status)
		}

		must(n.Services.Delete(s.ctx, "a/shop"))(t)
		ctx, cancel := context.WithTimeout(s.ctx, failover)
		defer cancel()

		must(apps.Wait(ctx, "a/shop"))(t)
	})
}

func TestServiceGoesWithItsOwner(t *testing.T) {
	controller := workload.ControllerFunc(func(ctx context.Context, env *workload.Env) error {
		created, err := env.Store.Put(ctx, "/tenants/a", nil, env.Fenced())
		if err != nil {
			return err
		}

		for name, owner := range map[string]clusterparts.Service{
			"any":     {Owner: "/tenants/a"},
			"this":    {Owner: "/tenants/a", OwnerCreated: created},
			"earlier": {Owner: "/tenants/a", OwnerCreated: created - 1},
			"missing": {Owner: "/tenants/b"},
			"none":    {},
		} {
			owner.Ports = webService().Ports
			if _, err := env.Services.Put(ctx, "a/"+name, owner, env.Fenced()); err != nil {
				return err
			}
		}

		<-ctx.Done()
		return nil
	})

	onOneNode(t, cluster.Config{Controllers: []workload.Controller{controller}}, func(s *simulation, n *cluster.Node) {
		expect := func(want string) {
			t.Helper()
			time.Sleep(time.Second)
			if got, _ := s.listExposed(n); got != want {
				t.Fatalf("%q, want %q", got, want)
			}
		}

		expect("services/a/any services/a/none services/a/this")
		s.applyText(n, `{apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]},
  metadata: {namespace: a, name: applied, annotations: {clusterparts.github.io/owner: /tenants/a}}}`)
		must(n.Routes.Put(s.ctx, "a/web", workload.Route{Service: "any", Owner: "/tenants/a"}))(t)
		expect("services/a/any services/a/applied services/a/none services/a/this routes/a/web")
		must(n.Store.Delete(s.ctx, "/tenants/a"))(t)
		expect("services/a/none")
	})
}
