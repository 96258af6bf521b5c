package ingress_test

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// ingressFor leads to the service web of its namespace.
func ingressFor(namespace, name, host, path string) string {
	return fmt.Sprintf(`
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: %s, name: %s}, spec: {rules: [{host: %s,
  http: {paths: [{path: %s, pathType: Prefix, backend: {service: {name: web, port: {number: 8000}}}}]}}]}}`,
		namespace, name, host, path)
}

func annotate(manifest, annotations string) string {
	return strings.Replace(manifest, "metadata: {", "metadata: {annotations: {"+annotations+"}, ", 1)
}

func asking(manifest, host string) string {
	manifest = strings.Replace(manifest, "spec: {", "spec: {tls: [{secretName: tls, hosts: ["+host+"]}], ", 1)
	return annotate(manifest, `kubernetes.io/tls-acme: "true"`)
}

const fullCanary = `nginx.ingress.kubernetes.io/canary: "true", nginx.ingress.kubernetes.io/canary-weight: "100"`

// startTeams gives the namespaces default and b a service web, which answers with "a" and "b".
func (l *lab) startTeams() {
	l.Helper()
	l.rollOut("a")
	l.check(l.n.Services.Put(l.ctx, "b/web", clusterparts.Service{
		Selector: clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8000, TargetName: "http"}},
	}))
	l.check(l.n.Sets.Put(l.ctx, "b/web", workload.Set{Replicas: 1, Pod: workload.Pod{
		Labels: clusterparts.Labels{"app": "web", "version": "b"},
		Ports:  []clusterparts.PodPort{{Name: "http", Port: 8080}},
	}}))
	l.check(l.n.Sets.Wait(l.ctx, "b/web"))
}

// settle needs virtual time.
func (l *lab) settle() {
	l.Helper()
	time.Sleep(5 * time.Second)
	l.check(nil, l.n.WaitRevision(l.ctx, l.n.Store.Revision()))
}

func TestAHostStaysWithTheNamespaceThatHadItFirst(t *testing.T) {
	scale.Gate(t)

	// Ten minutes of heartbeats would cost seconds.
	local := cluster.LocalConfig{Node: cluster.Config{Failover: time.Minute}}
	simulateWith(t, local, ingress.Config{}, func(l *lab) {
		ctx, cancel := context.WithTimeout(l.Context(), time.Hour)
		defer cancel()
		l.ctx = ctx

		l.startTeams()
		l.apply(ingressFor("b", "old", "b.test", "/"))
		l.settle()

		shop := workload.Route{Hosts: []string{"shop.test"}, Service: "web"}
		l.check(l.n.Routes.Put(l.ctx, "default/shop", shop))
		l.check(l.n.WaitServing(l.ctx, "Route", "default/shop"))

		l.apply(ingressFor("b", "old", "shop.test", "/") + ingressFor("b", "own", "shop.test", "/b"))
		status := l.awaitProblem("Ingress/b/old", "the host shop.test belongs to another namespace")
		if status.Serving {
			l.Errorf("the status is %+v", status)
		}
		l.expectEverywhere("http://shop.test:80/", "200 a")
		l.expectEverywhere("http://shop.test:80/b", "200 b")

		// The owner is away for a moment.
		l.check(l.n.Routes.Delete(l.ctx, "default/shop"))
		l.settle()
		l.expectEverywhere("http://shop.test:80/", "404")
		l.check(l.n.Routes.Put(l.ctx, "default/shop", shop))
		l.settle()
		l.expectEverywhere("http://shop.test:80/", "200 a")

		l.check(l.n.Routes.Delete(l.ctx, "default/shop"))
		time.Sleep(9 * time.Minute)
		l.expectEverywhere("http://shop.test:80/", "404")
		time.Sleep(time.Minute)
		l.settle()
		l.expectEverywhere("http://shop.test:80/", "200 b")

		if _, err := l.n.Store.Get(l.ctx, schema.HostKey("b.test")); err == nil {
			l.Error("a host that nobody uses keeps its record")
		}
	})
}

func TestTheOwnersOfHostsSurviveARestartAndARestore(t *testing.T) {
	scale.Gate(t)

	onDisk := cluster.Config{Tune: func(p *cluster.Parts) { p.Store.FS = nil }}
	simulateWith(t, cluster.LocalConfig{Nodes: 1, Node: onDisk}, ingress.Config{}, func(l *lab) {
		l.startTeams()
		l.apply(ingressFor("b", "old", "b.test", "/"))
		l.settle()

		// By their ages alone, b would own the host.
		l.apply(ingressFor("default", "shop", "shop.test", "/"))
		l.check(l.n.WaitServing(l.ctx, "Ingress", "default/shop"))
		l.apply(ingressFor("b", "old", "shop.test", "/"))
		l.awaitProblem("Ingress/b/old", "belongs to another namespace")

		var saved bytes.Buffer
		l.check(l.n.Store.Backup(l.ctx, &saved))

		cfg := l.n.Config()
		restore := func() {
			l.check(nil, os.RemoveAll(filepath.Join(cfg.Dir, "store")))
			l.check(backup.Restore(l.ctx, cfg, &saved, backup.RestoreOptions{}))
		}

		for _, whileDown := range []func(){func() {}, restore} {
			l.closeNodes("n1")
			l.check(nil, ingress.Remove(cfg.Dir)) // the saved routes have the owners too
			whileDown()
			l.startNodes("n1")

			l.eventually("the owner answers", func() bool {
				got := l.get("n1", "http://shop.test:80/")
				if got == "200 b" {
					l.Fatal("the host has passed to b")
				}
				return got == "200 a"
			})

			l.n = l.Node("n1")
			l.settle()
			l.expectEverywhere("http://shop.test:80/", "200 a")
		}
	})
}

func TestAnUpgradeTakesNoHostFromItsUsers(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.startTeams()

		// The store of an earlier version has routes, and no records.
		rows := ingressFor("default", "shop", "shop.test", "/") +
			annotate(ingressFor("b", "canary", "shop.test", "/"), fullCanary)
		l.apply(rows)
		l.settle()
		l.check(l.n.Store.Update(l.ctx, func(tx *raftstore.Tx) error {
			tx.Delete(schema.HostKey("shop.test"))
			tx.Delete(schema.HostsRecorded)
			return nil
		}))

		l.settle()
		l.expectEverywhere("http://shop.test:80/", "200 b")
		l.check(l.n.Store.Get(l.ctx, schema.HostsRecorded))

		l.apply(annotate(ingressFor("c", "late", "shop.test", "/"), fullCanary))
		l.awaitProblem("Ingress/c/late", "in its own namespace")
	})
}

func TestTheOperatorMakesHostsExclusiveAndAssignsThem(t *testing.T) {
	boundary := kube.Boundary{Hosts: kube.ExclusiveHosts, Owners: map[string][]string{"shop.test": {"default"}}}
	simulate(t, ingress.Config{Boundary: boundary}, func(l *lab) {
		l.startTeams()
		l.apply(ingressFor("b", "early", "shop.test", "/b"))
		l.awaitProblem("Ingress/b/early", "the host shop.test belongs to another namespace")

		l.apply(ingressFor("default", "shop", "shop.test", "/"))
		l.check(l.n.WaitServing(l.ctx, "Ingress", "default/shop"))
		l.expectEverywhere("http://shop.test:80/b", "200 a")
	})
}

func TestHandWrittenEndpointsStayInTheirNamespace(t *testing.T) {
	scale.Gate(t)

	simulate(t, ingress.Config{}, func(l *lab) {
		l.startTeams()
		addrs := map[string]netip.Addr{}
		for row, err := range l.n.Pods.All(l.ctx) {
			l.check(nil, err)
			addrs[row.Value.Namespace] = row.Value.Status.Addrs[0]
		}

		l.check(l.n.Services.Put(l.ctx, "b/manual", clusterparts.Service{
			Ports: []clusterparts.ServicePort{{Name: "http", Port: 8000}},
		}))
		l.check(l.n.Routes.Put(l.ctx, "b/manual", workload.Route{Hosts: []string{"b.test"}, Service: "manual"}))

		leadTo := func(addr netip.Addr) {
			l.check(l.n.Slices.Put(l.ctx, "b/manual", clusterparts.EndpointSlice{
				Service:   "manual",
				Ports:     []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
				Endpoints: []clusterparts.Endpoint{{Addr: addr, Ready: true, Serving: true}},
			}))
			l.settle()
		}

		leadTo(addrs["default"])
		l.expectEverywhere("http://b.test:80/", "503")
		l.awaitProblem("Route/b/manual", "it is no pod or service of that namespace")

		leadTo(addrs["b"])
		l.expectEverywhere("http://b.test:80/", "200 b")

		// The address may now pass to any other pod.
		l.check(l.n.Sets.Delete(l.ctx, "b/web"))
		l.awaitProblem("Route/b/manual", "the endpoint "+addrs["b"].String())
	})
}

func TestAWorkerKeepsToTheOwnersOfHosts(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.startTeams()
		l.apply(ingressFor("b", "old", "b.test", "/"))
		l.settle()

		l.apply(ingressFor("default", "shop", "shop.test", "/"))
		l.check(l.n.WaitServing(l.ctx, "Ingress", "default/shop"))
		l.apply(ingressFor("b", "old", "shop.test", "/"))
		l.awaitProblem("Ingress/b/old", "belongs to another namespace")

		if got := l.get("w1", "http://shop.test/"); got != "200 a" {
			l.Error("w1 answers", got)
		}
	})
}
