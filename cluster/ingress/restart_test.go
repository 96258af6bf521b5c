package ingress_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func simulateWith(t *testing.T, local cluster.LocalConfig, cfg ingress.Config, test func(*lab)) {
	local.InMemory = true
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		run(t, local, cfg, test)
	})
}

// openShop serves shop.test from pods on one node, with the certificate in the Secret that it returns.
func (l *lab) openShop(podNode string) cluster.Secret {
	l.Helper()
	for _, n := range l.Nodes() {
		if n.Name() != podNode {
			l.check(nil, l.n.Cordon(l.ctx, n.Name()))
		}
	}
	l.rollOut("1")

	secret := agedSecret(l, &ingress.ACME{}, time.Now().Add(time.Hour), "shop.test")
	l.check(l.n.Secrets.Put(l.ctx, "default/shop", secret))
	l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{
		Hosts:   []string{"shop.test"},
		Service: "web",
		Secret:  "shop",
	}))
	l.check(l.n.WaitServing(l.ctx, "Route", "default/shop"))

	return secret
}

// certifiedHost returns the name in the certificate that a node's gateway has for shop.test, or the error.
func (l *lab) certifiedHost(node string) string {
	n := l.Node(node)
	c, err := n.Config().PodNetwork.Network.DialContext(l.ctx, "tcp", net.JoinHostPort(n.Addr().Addr().String(), "443"))
	if err != nil {
		return err.Error()
	}

	client := tls.Client(c, &tls.Config{ServerName: "shop.test", InsecureSkipVerify: true})
	defer client.Close()

	if err := client.HandshakeContext(l.ctx); err != nil {
		return err.Error()
	}

	return client.ConnectionState().PeerCertificates[0].DNSNames[0]
}

func (l *lab) savedPath(node string) string {
	return filepath.Join(l.Node(node).Config().Dir, "ingress", "routes")
}

func (l *lab) stats(node string) ingress.Stats {
	return l.Node(node).Stats().Addons["ingress"].(ingress.Stats)
}

// hasKeyOnDisk reports whether a node's saved routes have a Secret's private key without encryption.
func (l *lab) hasKeyOnDisk(node string, secret cluster.Secret) bool {
	data, err := os.ReadFile(l.savedPath(node))
	l.check(nil, err)
	return bytes.Contains(data, []byte(base64.StdEncoding.EncodeToString(secret.Data["tls.key"])))
}

func (l *lab) closeNodes(names ...string) {
	for _, name := range names {
		l.check(nil, l.Node(name).Close())
	}
}

func (l *lab) startNodes(names ...string) {
	for _, name := range names {
		l.check(l.Start(name))
	}
}

func TestAGatewayServesItsSavedRoutesWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	simulateWith(t, cluster.LocalConfig{Workers: 1}, ingress.Config{}, func(l *lab) {
		secret := l.openShop("w1")
		l.closeNodes("n2", "n3", "n1")

		l.startNodes("n1")
		if l.hasKeyOnDisk("n1", secret) {
			l.Error("the private key is on the disk without encryption")
		}

		l.eventually("the shop answers", func() bool { return l.get("n1", "https://shop.test/") == "200 1" })
		if host := l.certifiedHost("n1"); host != "shop.test" || !l.stats("n1").ServesSaved {
			l.Errorf("the certificate is for %s, and the stats are %+v", host, l.stats("n1"))
		}

		l.startNodes("n2")
		l.check(l.Node("n1").Routes.Delete(l.ctx, "default/shop"))
		l.eventually("the cluster's routes count again", func() bool {
			return l.get("n1", "https://shop.test/") == "404" && !l.stats("n1").ServesSaved
		})
	})
}

func TestDamagedRoutesStopNoNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.openShop("n1")
		path := l.savedPath("n3")
		l.closeNodes("n3")
		l.check(nil, os.Truncate(path, 100))

		l.startNodes("n3")
		l.check(nil, l.Node("n3").WaitReady(l.ctx))
		l.expectEverywhere("https://shop.test/", "200 1")

		l.eventually("the file is whole again", func() bool {
			data, _ := os.ReadFile(path)
			return bytes.Contains(data, []byte("shop.test"))
		})
	})
}

// The file is that of another cluster, which had the route shop.test, the endpoint 127.9.9.9:8080 and a Secret.
func TestRoutesOfFormat1AreServedUntilTheClusterAnswers(t *testing.T) {
	scale.Gate(t)

	saved, err := os.ReadFile("testdata/routes-v1")
	if err != nil {
		t.Fatal(err)
	}

	simulate(t, ingress.Config{}, func(l *lab) {
		path, network := l.savedPath("n1"), l.n.Config().PodNetwork.Network
		l.closeNodes("n2", "n3", "n1")
		l.check(nil, os.WriteFile(path, saved, 0o600))

		backend, err := network.Listen(context.Background(), "tcp", "127.9.9.9:8080")
		l.check(nil, err)
		defer serveText(backend, "saved")()

		l.startNodes("n1")
		l.eventually("the shop answers", func() bool { return l.get("n1", "https://shop.test/") == "200 saved" })
		if host := l.certifiedHost("n1"); host != "shop.test" {
			l.Error("the certificate is for", host)
		}

		l.startNodes("n2", "n3")
		l.eventually("the other cluster's routes are gone", func() bool {
			data, _ := os.ReadFile(path)
			return l.get("n1", "https://shop.test/") == "404" && !strings.Contains(string(data), "shop.test")
		})
	})
}

func TestANodeThatLeavesDeletesItsRoutes(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.openShop("n1")
		path := l.savedPath("n3")
		l.eventually("the routes are saved", func() bool { return exists(path) })

		l.check(nil, l.Node("n3").Leave(l.ctx))
		if exists(filepath.Dir(path)) {
			l.Error("the gateway's directory stays")
		}
	})
}

func TestRemoveNeedsADirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("ingress", 0o700); err != nil {
		t.Fatal(err)
	}

	if err := ingress.Remove(""); err == nil || !exists("ingress") {
		t.Errorf("the error is %v; the working directory is whole: %v", err, exists("ingress"))
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func serveText(listener net.Listener, text string) (stop func()) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, text)
	})}

	go server.Serve(listener)
	return func() { server.Close() }
}

// A service without endpoints refuses connections, whereas they wait at the held ports of an endpoint.
func TestTheLastGatewayStaysAnEndpointThroughItsShutdown(t *testing.T) {
	scale.Gate(t)

	cfg := ingress.Config{Service: "default/gateways", HoldPorts: time.Minute}
	local := cluster.LocalConfig{Configure: func(c *cluster.Config) {
		if c.Name == "n1" {
			c.Addons = nil
		}
	}}

	simulateWith(t, local, cfg, func(l *lab) {
		l.check(l.n.Services.Put(l.ctx, "default/gateways", clusterparts.Service{
			Ports: []clusterparts.ServicePort{{Port: 80}},
		}))

		endpoints := func() (nodes []string) {
			for row, err := range l.n.Slices.All(l.ctx, raftstore.Local()) {
				l.check(nil, err)
				nodes = append(nodes, row.Value.Endpoints[0].Node)
			}
			return nodes
		}
		l.eventually("both gateways are endpoints", func() bool { return len(endpoints()) == 2 })

		for _, node := range []string{"n2", "n3"} {
			_ = l.Node(node).Shutdown(l.ctx) // the last voters may fail to hand over
			if got := endpoints(); !slices.Equal(got, []string{"n3"}) {
				l.Errorf("after the shutdown of %s the endpoints are on %v", node, got)
			}
		}
	})
}
