package ingress_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

var edge = clusterparts.Labels{"role": "edge"}

// simulateEdge has the workers w1 and w2. Both call themselves "edge", and w1 has that label from the operator.
func simulateEdge(t *testing.T, cfg ingress.Config, test func(*lab)) {
	cfg.Workers, _ = clusterparts.NewSelector(edge)
	local := cluster.LocalConfig{Workers: 2, Configure: func(c *cluster.Config) { c.Labels = edge }}

	simulateWith(t, local, cfg, func(l *lab) {
		l.label("w1", edge)
		l.eventually("w1 has a gateway", func() bool { return l.get("w1", "http://none.test/") == "404" })
		test(l)
	})
}

func (l *lab) label(node string, labels clusterparts.Labels) {
	l.Helper()
	l.check(l.n.Nodes.Update(l.ctx, node, func(n *cluster.NodeInfo) error {
		n.Labels = labels
		return nil
	}))
}

// isListed reports whether the status of the shop has a node's address.
func (l *lab) isListed(addr string) bool {
	row, _ := l.n.Routes.Get(l.ctx, "default/shop")
	return slices.Contains(row.Value.Status.Addresses, addr)
}

func (l *lab) addrOf(node string) string {
	row, err := l.n.Nodes.Get(l.ctx, node)
	l.check(nil, err)
	return row.Value.Status.Addr.Addr().String()
}

// askAs returns the first line that a worker's server sends to the worker's gateway.
func (l *lab) askAs(worker string) string {
	l.Helper()
	c, err := l.Node(worker).DialAddon(l.ctx, "", "ingress")
	l.check(nil, err)
	defer c.Close()

	line, err := bufio.NewReader(c).ReadString('\n')
	l.check(nil, err)
	return line
}

func TestOnlyASelectedWorkerRunsAGateway(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		secret := l.openShop("w2")
		got, host := l.get("w1", "https://shop.test/"), l.certifiedHost("w1")
		if got != "200 1" || host != "shop.test" {
			l.Errorf("w1 answers %s, with a certificate for %s", got, host)
		}
		if got := l.get("w2", "https://shop.test/"); !strings.Contains(got, "refused") {
			l.Error("w2 answers", got)
		}

		// Without the service, w1 would have no route to the pods' node.
		l.check(l.Node("w1").Share.Services.Get(l.ctx, "default/web"))

		l.eventually("the status has w1", func() bool { return l.isListed(l.addrOf("w1")) })
		time.Sleep(2 * time.Second)
		if l.isListed(l.addrOf("w2")) || l.hasKeyOnDisk("w1", secret) {
			l.Error("the status has w2, or the disk of w1 has the private key")
		}

		l.label("w1", nil)
		l.label("w2", edge)
		l.eventually("the gateway has moved", func() bool {
			return strings.Contains(l.get("w1", "https://shop.test/"), "refused") && !exists(l.savedPath("w1")) &&
				l.get("w2", "https://shop.test/") == "200 1" && l.isListed(l.addrOf("w2")) &&
				!l.isListed(l.addrOf("w1"))
		})
	})
}

func TestAWorkerGetsOnlyTheSecretsOfRoutes(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.check(l.n.Secrets.Put(l.ctx, "default/database", cluster.Secret{Data: map[string][]byte{"password": {1}}}))
		l.check(l.n.ConfigMaps.Put(l.ctx, "default/database", cluster.ConfigMap{}))
		l.openShop("n1")

		if got := l.askAs("w1"); !strings.Contains(got, "Secret/default/shop") || strings.Contains(got, "database") {
			l.Error("a selected worker gets", got)
		}
		if got := l.askAs("w2"); got != `{"version":1,"refused":true}`+"\n" {
			l.Error("another worker gets", got)
		}
	})
}

func TestServersWithoutWorkersGiveNoWorkerAGateway(t *testing.T) {
	local := cluster.LocalConfig{Nodes: 1, Workers: 1, Configure: func(c *cluster.Config) {
		if c.Name == "w1" {
			c.Addons = []cluster.Addon{ingress.Addon(ingress.Config{Workers: new(clusterparts.Selector)})}
		}
	}}

	simulateWith(t, local, ingress.Config{}, func(l *lab) {
		l.openShop("n1")
		time.Sleep(10 * time.Second)

		if got := l.get("w1", "https://shop.test/"); !strings.Contains(got, "refused") || exists(l.savedPath("w1")) {
			l.Error("the worker has routes, and answers", got)
		}
	})
}

// A route, and so the challenge of a CA, is in no worker's share.
func TestTheBarrierWaitsForTheGatewayOfAWorker(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.SetLatency("w1", 100*time.Millisecond)

		const token = "/cluster/ingress/challenges/token"
		rev, err := l.n.Store.Put(l.ctx, token, []byte(`{"host":"shop.test","answer":"yes"}`))
		l.check(nil, err)

		reloads := l.stats("w1").Objects.Reloads
		l.check(nil, l.n.WaitRevision(l.ctx, rev))
		if l.stats("w1").Objects.Reloads == reloads {
			l.Error("the barrier has ended before the worker had the challenge")
		}

		if got := l.get("w1", "http://shop.test/.well-known/acme-challenge/token"); got != "200 yes" {
			l.Error("the challenge gives", got)
		}
	})
}

func TestRollingUpdateFailsNoRequestThroughAWorker(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.check(nil, l.n.Cordon(l.ctx, "w1"))
		rollUnderLoadThrough(l, "w1")
	})
}

func TestAWorkerThatMisbehavesStopsNoBarrier(t *testing.T) {
	scale.Gate(t)

	local := cluster.LocalConfig{Workers: 1, Configure: func(c *cluster.Config) {
		if c.Name == "w1" { // the test is its gateway
			c.Addons = nil
		}
	}}

	simulateWith(t, local, ingress.Config{Workers: new(clusterparts.Selector)}, func(l *lab) {
		silent, err := l.Node("w1").DialAddon(l.ctx, "", "ingress")
		l.check(nil, err)
		defer silent.Close()
		l.check(bufio.NewReader(silent).ReadString('\n'))

		for round, limit := range []time.Duration{time.Second, 300 * time.Millisecond} {
			rev, err := l.n.Routes.Put(l.ctx, "default/shop", workload.Route{Service: fmt.Sprint("web", round)})
			l.check(nil, err)

			began := time.Now()
			l.check(nil, l.n.WaitRevision(l.ctx, rev))
			if took := time.Since(began); took > limit {
				l.Errorf("round %d has taken %v", round, took)
			}
		}

		go silent.Write(make([]byte, 1<<20))
		patience := time.AfterFunc(time.Minute, func() { silent.Close() })
		io.Copy(io.Discard, silent)
		if !patience.Stop() {
			l.Error("the server has taken a line of 1 MiB")
		}
	})
}

func TestAWorkerThatStopsReadingLosesItsPlaceWithItsLabel(t *testing.T) {
	scale.Gate(t)

	selector, _ := clusterparts.NewSelector(edge)
	local := cluster.LocalConfig{Workers: 1, Configure: func(c *cluster.Config) {
		if c.Name == "w1" { // the test is its gateway
			c.Addons = nil
		}
	}}

	simulateWith(t, local, ingress.Config{Workers: selector}, func(l *lab) {
		l.label("w1", edge)
		secret := l.openShop("n1")

		deaf, err := l.Node("w1").DialAddon(l.ctx, "", "ingress")
		l.check(nil, err)
		defer deaf.Close()

		l.check(fmt.Fprintln(deaf, `{"serving":true}`))
		l.eventually("the status has w1", func() bool { return l.isListed(l.addrOf("w1")) })

		secret.Data["padding"] = make([]byte, 300<<10) // more than a stream buffers
		l.check(l.n.Secrets.Put(l.ctx, "default/shop", secret))
		time.Sleep(time.Second)

		l.label("w1", nil)
		l.eventually("the status lacks w1", func() bool { return !l.isListed(l.addrOf("w1")) })
	})
}

// Without the service, the worker would have no route to the nodes of the new pods.
func TestAWorkerKeepsTheBackendsWhenItsOwnPodsGo(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.openShop("w1")

		ctx, cancel := context.WithCancel(l.ctx)
		var watching sync.WaitGroup
		defer watching.Wait()
		defer cancel()

		watching.Go(func() {
			for ev, err := range l.Node("w1").Share.Services.Watch(ctx) {
				if err == nil && ev.Op == clusterparts.Delete {
					l.Error("w1 has lost the service", ev.Key)
				}
			}
		})

		l.check(nil, l.n.Uncordon(l.ctx, "w2"))
		l.check(nil, l.n.Cordon(l.ctx, "w1"))
		l.rollOut("2")
		time.Sleep(5 * time.Second)

		if got := l.get("w1", "https://shop.test/"); got != "200 2" {
			l.Error("w1 answers", got)
		}
	})
}

func TestAWorkerStaysAnEndpointWhileItsServerRestarts(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{Service: "default/gateways"}, func(l *lab) {
		l.check(l.n.Services.Put(l.ctx, "default/gateways", clusterparts.Service{
			Ports: []clusterparts.ServicePort{{Port: 80}},
		}))

		server := l.Node("w1").Stats().Worker.Server
		observer := l.Node("n1")
		if server == "n1" {
			observer = l.Node("n2")
		}

		isEndpoint := func() bool {
			for row, err := range observer.Slices.All(l.ctx) {
				if err == nil && row.Value.Endpoints[0].Node == "w1" {
					return true
				}
			}
			return false
		}
		l.eventually("w1 is an endpoint", isEndpoint)

		l.check(nil, l.Node(server).Shutdown(l.ctx))
		for range 80 { // more than two leases
			if !isEndpoint() {
				l.Fatal("w1 is no endpoint after the shutdown of", server)
			}
			time.Sleep(50 * time.Millisecond)
		}

		l.check(nil, l.Node("w1").Shutdown(l.ctx))
		if isEndpoint() {
			l.Error("a worker that has shut down is an endpoint")
		}

		l.startNodes("w1")
		l.eventually("w1 is back", isEndpoint)
		l.Partition("w1")
		l.eventually("a worker that is cut off is no endpoint", func() bool { return !isEndpoint() })
	})
}

func TestAWorkerServesItsSavedRoutesWithoutServers(t *testing.T) {
	scale.Gate(t)

	for keepSecrets, wantHost := range map[bool]string{false: "ingress.invalid", true: "shop.test"} {
		simulateEdge(t, ingress.Config{KeepSecrets: keepSecrets}, func(l *lab) {
			secret := l.openShop("w2")
			l.closeNodes("n1", "n2", "n3", "w1")

			l.startNodes("w1")
			l.eventually("the shop answers", func() bool { return l.get("w1", "https://shop.test/") == "200 1" })
			if host := l.certifiedHost("w1"); host != wantHost || l.hasKeyOnDisk("w1", secret) != keepSecrets {
				l.Errorf("with KeepSecrets %v, the certificate is for %s", keepSecrets, host)
			}
		})
	}
}

// The snapshot and the statuses are made after the same changes. The translation for the statuses calls only
// ExtendRoute. A controller with hooks translates after any change and calls both hooks, so those calls cancel out.
func TestOnlyTheSecretsOfRoutesCostATranslation(t *testing.T) {
	scale.Gate(t)

	var translations atomic.Int64
	var cfg ingress.Config
	cfg.Options.ExtendRoute = func(kube.Object, string, *gateway.Route) error {
		translations.Add(1)
		return nil
	}
	cfg.Options.ExtendSpec = func(*gateway.Spec) error {
		translations.Add(-1)
		return nil
	}

	simulateEdge(t, cfg, func(l *lab) {
		secret := l.openShop("n1")
		l.check(l.n.Secrets.Delete(l.ctx, "default/shop"))
		time.Sleep(10 * time.Second)

		before := translations.Load()
		for round := range 3 {
			data := map[string][]byte{"round": {byte(round)}}
			l.check(l.n.Secrets.Put(l.ctx, "default/database", cluster.Secret{Data: data}))
			l.check(l.n.ConfigMaps.Put(l.ctx, "default/database", cluster.ConfigMap{}))
			l.check(l.n.ConfigMaps.Delete(l.ctx, "default/database"))
			time.Sleep(3 * time.Second)
		}

		if more := translations.Load() - before; more != 0 {
			l.Errorf("objects that no route reads have cost %d translations", more)
		}

		// The route has looked for this Secret in vain.
		rev, err := l.n.Secrets.Put(l.ctx, "default/shop", secret)
		l.check(nil, err)
		l.check(nil, l.n.WaitRevision(l.ctx, rev))

		for _, node := range []string{"n1", "w1"} {
			if host := l.certifiedHost(node); host != "shop.test" {
				l.Errorf("%s has a certificate for %s", node, host)
			}
		}
	})
}
