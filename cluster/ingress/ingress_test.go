package ingress_test

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/internal/watch"
)

func TestARouteIsServedEverywhereAndGoesWithItsOwner(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.rollOut("1")
		l.check(l.n.Store.Put(l.ctx, "/apps/shop", []byte("{}")))
		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{
			Hosts:   []string{"shop.test"},
			Service: "web",
			Owner:   "/apps/shop",
		}))

		l.check(l.n.WaitServing(l.ctx, "Route", "default/shop"))
		l.expectEverywhere("http://shop.test/", "200 1")
		l.expectEverywhere("http://other.test/", "404")

		countAddresses := func() int {
			s, _ := l.n.WaitServing(l.ctx, "Route", "default/shop")
			return len(s.Addresses)
		}

		l.eventually("it has three addresses", func() bool { return countAddresses() == 3 })
		l.check(nil, l.Node("n3").Shutdown(l.ctx))
		l.eventually("it has two addresses", func() bool { return countAddresses() == 2 })

		l.check(l.n.Routes.Put(l.ctx, "default/lost", workload.Route{Hosts: []string{"lost.test"}, Service: "missing"}))
		if s := l.awaitProblem("Route/default/lost", "missing"); s.Serving {
			l.Errorf("without its service: %+v", s)
		}
		l.check(l.n.Store.Delete(l.ctx, "/apps/shop"))
		l.eventually("the route is gone", func() bool { return l.get("n2", "http://shop.test/") == "404" })
	})
}

// The gateways hear of each change of endpoints later than the rest of their nodes. They would hide a stopped pod by
// trying another, so retries count as failures. The network takes no time: a request that is on its way is a matter of
// StopDelay, not of the barrier.
// Expose relies on this for its policy, which it writes together with a change of the route's labels.
func TestARouteIsServingOnlyWhenAllNodesHaveItsRevision(t *testing.T) {
	scale.Gate(t)

	var reached watch.Revision
	catchUpSlowly := func(ctx context.Context, rev uint64) error {
		if current, _ := reached.Get(); current < rev && retry.Sleep(ctx, 100*time.Millisecond) {
			reached.Set(rev)
		}
		return ctx.Err()
	}
	slowPlane := cluster.Addon{Name: "slow", Open: func(*cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{WaitRevision: catchUpSlowly}, nil
	}}

	local := cluster.LocalConfig{Node: cluster.Config{Addons: []cluster.Addon{slowPlane}}}
	simulateWith(t, local, ingress.Config{}, func(l *lab) {
		l.rollOut("1")
		for i := range 10 {
			// Every other change is only of the labels.
			rev, err := l.n.Routes.Put(l.ctx, "default/web", workload.Route{
				Labels: clusterparts.Labels{"change": fmt.Sprint(i)},
				Hosts:  []string{fmt.Sprint("web", i/2, ".test")}, Service: "web",
			})
			l.check(nil, err)

			l.check(l.n.WaitServing(l.ctx, "Route", "default/web"))
			if current, _ := reached.Get(); current < rev {
				l.Errorf("change %d has revision %d, and is Serving when the nodes have reached %d", i, rev, current)
			}
		}
	})
}

func TestRollingUpdateFailsNoRequest(t *testing.T) {
	scale.Gate(t)
	simulate(t, ingress.Config{}, rollUnderLoad)
}

func TestRollingUpdateOnWorkersFailsNoRequest(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		run(t, cluster.LocalConfig{InMemory: true, Workers: 2}, ingress.Config{}, func(l *lab) {
			for _, server := range []string{"n1", "n2", "n3"} {
				l.check(nil, l.n.Cordon(l.ctx, server))
			}
			rollUnderLoad(l)
			if got := l.get("w1", "http://any.test/"); !strings.Contains(got, "refused") {
				l.Errorf("a worker answers %s", got)
			}
		})
	})
}

func rollUnderLoad(l *lab) { rollUnderLoadThrough(l, "n1", "n2", "n3") }

func rollUnderLoadThrough(l *lab, nodes ...string) {
	l.rollOut("0")
	l.check(l.n.Routes.Put(l.ctx, "default/web", workload.Route{Service: "web"}))
	l.check(l.n.WaitServing(l.ctx, "Route", "default/web"))
	l.lateness.Store(int64(100 * time.Millisecond))
	ctx, stop := context.WithCancel(l.ctx)
	var wg sync.WaitGroup

	var mu sync.Mutex
	answers := map[string]int{}
	wg.Go(func() {
		for i := 0; retry.Sleep(ctx, 5*time.Millisecond); i++ {
			wg.Go(func() {
				got := l.get(nodes[i%len(nodes)], "http://any.test/")
				mu.Lock()
				defer mu.Unlock()
				answers[got]++
			})
		}
	})

	l.rollOut("1")
	l.rollOut("2")
	time.Sleep(time.Second)
	stop()
	wg.Wait()
	if len(answers) != 3 || answers["200 0"] == 0 || answers["200 1"] == 0 || answers["200 2"] == 0 {
		l.Errorf("answers: %v", answers)
	}

	for _, node := range nodes {
		if retries := l.gateway(node).Stats().Retries; retries > 0 {
			l.Errorf("%s has tried again %d times", node, retries)
		}
	}

	l.Log(answers)
}

const anIngress = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, annotations: {%[2]s}}, spec: {ingressClassName: %[3]s,
  rules: [{host: %[1]s.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8000}}}}]}}]}}`

func TestTheStatusOfAnIngressSaysWhyItDoesNotServe(t *testing.T) {
	simulate(t, ingress.Config{}, func(l *lab) {
		l.rollOut("1")
		l.apply(fmt.Sprintf(anIngress, "open", "", "nginx"))
		l.apply(fmt.Sprintf(anIngress, "guarded", "konghq.com/plugins: key-auth", "nginx"))
		l.apply(fmt.Sprintf(anIngress, "foreign", "", "internal"))
		if s, err := l.n.WaitServing(l.ctx, "Ingress", "default/open"); err != nil ||
			!strings.Contains(string(s.Kubernetes), `"ingress":[{"ip":`) {
			l.Errorf("%+v, %v", s, err)
		}

		if l.awaitProblem("Ingress/default/guarded", "konghq.com/plugins").Serving ||
			l.awaitProblem("Ingress/default/foreign", `"internal"`).Serving {
			l.Error("one of them is said to serve")
		}

		l.expectEverywhere("http://open.test/", "200 1")
		l.expectEverywhere("http://guarded.test/", "500")
		l.expectEverywhere("http://foreign.test/", "404")

		class := "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}"
		l.apply(class)
		l.awaitProblem("Ingress/default/open", "another controller")
		l.expectEverywhere("http://open.test/", "404")
		rev, _, err := l.n.Delete(l.ctx, []byte(class))
		l.check(nil, err)
		l.check(nil, l.n.WaitRevision(l.ctx, rev))
		l.expectEverywhere("http://open.test/", "200 1")
	})
}

func TestAnInvalidRouteKeepsItsLastVersionAlsoOnANewGateway(t *testing.T) {
	scale.Gate(t)

	const route = `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web},
  spec: {parentRefs: [{name: public}], rules: [{matches: [{path: {type: %s, value: /}}], backendRefs: [{name: web, port: 8000}]}]}}`
	simulate(t, ingress.Config{}, func(l *lab) {
		l.rollOut("1")
		l.apply(fmt.Sprintf(route, "PathPrefix"))
		l.awaitProblem("HTTPRoute/default/web", "does not exist")
		l.apply(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: public},
  spec: {gatewayClassName: clusterparts, listeners: [{name: http, port: 80, protocol: HTTP, hostname: web.test}]}}`)
		if s, err := l.n.WaitServing(l.ctx, "Gateway", "default/public"); err != nil || len(s.Addresses) == 0 ||
			strings.Contains(string(s.Kubernetes), "invalid") {
			l.Errorf("%+v, %v", s, err)
		}

		l.check(l.n.WaitServing(l.ctx, "HTTPRoute", "default/web"))
		l.apply(fmt.Sprintf(route, "Prefix"))
		if l.awaitProblem("HTTPRoute/default/web", "matches[0].path.type").Serving {
			l.Error("it is said to serve")
		}

		l.check(nil, l.Node("n3").Shutdown(l.ctx))
		n, err := l.Start("n3")
		l.check(nil, err)
		l.check(nil, n.WaitReady(l.ctx))
		l.expectEverywhere("http://web.test/", "200 1")
	})
}

func TestANodeThatLeavesWithdrawsItsGatewayFirst(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{Service: "web"}))
		countAddresses := func() int {
			row, _ := l.n.Routes.Get(l.ctx, "default/shop")
			return len(row.Value.Status.Addresses)
		}

		l.eventually("the route has all gateways", func() bool { return countAddresses() == 3 })
		l.check(nil, l.Node("n3").Leave(l.ctx))
		time.Sleep(100 * time.Millisecond)
		if countAddresses() != 2 { // far less than its lease
			l.Errorf("the route has %d addresses; want 2", countAddresses())
		}
	})
}

func TestCloseDoesNotWaitForAMajority(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		nodes := l.Nodes()
		leads := func(n *cluster.Node) bool { return n.Stats().Addons["ingress"].(ingress.Stats).Leads }
		l.eventually("a node leads", func() bool { return slices.ContainsFunc(nodes, leads) })

		leader := nodes[slices.IndexFunc(nodes, leads)]
		for _, n := range nodes {
			if n != leader {
				l.check(nil, n.Close())
			}
		}

		began := time.Now()
		l.check(nil, leader.Close())
		if time.Since(began) > time.Second {
			l.Errorf("Close has taken %v", time.Since(began))
		}
	})
}

func TestGatewaysAreTheEndpointsOfTheirService(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{Service: "default/gateways"}, func(l *lab) {
		shared := netip.MustParseAddr("192.0.2.1")
		l.check(l.n.Services.Put(l.ctx, "default/gateways", clusterparts.Service{
			Type:            clusterparts.TypeLoadBalancer,
			LoadBalancerIPs: []netip.Addr{shared},
			Ports:           []clusterparts.ServicePort{{Port: 80}},
		}))

		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{Service: "web"}))
		listNodes := func() (nodes []string) {
			for row := range l.n.Slices.All(l.ctx) {
				nodes = append(nodes, row.Value.Endpoints[0].Node)
			}
			return nodes
		}

		l.eventually("each gateway is an endpoint", func() bool { return len(listNodes()) == 3 })
		l.eventually("the route has the service's address", func() bool {
			row, _ := l.n.Routes.Get(l.ctx, "default/shop")
			return slices.Equal(row.Value.Status.Addresses, []string{shared.String()})
		})

		l.check(nil, l.Node("n3").Shutdown(l.ctx))
		if slices.Contains(listNodes(), "n3") {
			l.Error("a gateway that has shut down is an endpoint")
		}

		l.check(l.Start("n3"))
		l.eventually("it is back", func() bool { return len(listNodes()) == 3 })
		l.check(nil, l.Node("n2").Close())

		l.eventually("a gateway that has died is no endpoint", func() bool {
			return !slices.Contains(listNodes(), "n2")
		})
	})
}

func TestTheStatusTellsALockedSecretFromAMissingOne(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.rollOut("1")
		l.check(l.n.Secrets.Put(l.ctx, "default/keys", cluster.Secret{}))
		sealed, err := l.n.Store.Get(l.ctx, l.n.Secrets.Prefix()+"default/keys")
		l.check(nil, err)
		l.check(nil, l.n.Secrets.RotateKey(l.ctx))
		l.check(l.n.Store.Put(l.ctx, sealed.Key, sealed.Value)) // with a key that is gone

		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{
			Hosts:   []string{"shop.test"},
			Service: "web",
			Secret:  "keys",
		}))

		l.apply(fmt.Sprintf(anIngress, "guarded",
			"nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: keys", "nginx"))
		l.apply(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: clusterparts,
  listeners: [{name: https, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: keys}]}}]}}`)

		users := []string{"Route/default/shop", "Ingress/default/guarded", "Gateway/default/edge"}
		for _, key := range users {
			s := l.awaitProblem(key, "Secret default/keys is locked")
			if text := fmt.Sprint(s.Problems, string(s.Kubernetes)); strings.Contains(text, "does not exist") {
				l.Errorf("%s: %s", key, text)
			}
		}

		l.expectEverywhere("http://guarded.test/", "500")

		l.check(l.n.Secrets.Delete(l.ctx, "default/keys"))
		for _, key := range users {
			l.awaitProblem(key, "Secret default/keys does not exist")
		}
	})
}
