package nodeapi_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/nodeapi"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// site has the server n1 and the workers w1 and w2, with a pod "on-NODE" on each. w2 has no port.
type site struct {
	*servertest.Cluster
	t *testing.T
}

func runMeasured(ctx context.Context, r cluster.Running) error {
	r.Identify(runner.Identity{ImageID: "example.com/app@sha256:1"})
	r.MeasureWith(func() runner.Usage { return runner.Usage{Memory: 64 << 20, CPU: 3 * time.Second} })
	if r.Pod.Labels["ends"] == "" {
		<-ctx.Done()
	}
	return nil
}

func onSite(t *testing.T, servers int, test func(site)) {
	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: servers, Workers: 2}}
	cfg.Cluster.Node.Run = runMeasured
	cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error { return nil }
	cfg.Cluster.Configure = func(node *cluster.Config) {
		port := nodeapi.Config{Listen: ":10250", Network: node.Network}
		if node.Name == "w2" {
			port.Listen = ""
		}
		node.Addons = []cluster.Addon{nodeapi.Addon(port)}
	}
	cfg.Server = func(api *apiserver.Config) { api.Listen, api.Network = ":6443", api.Node.Config().Network }

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		for _, node := range []string{"n1", "w1", "w2"} {
			c.Do("POST", "/api/v1/namespaces/default/pods",
				"{metadata: {name: on-"+node+"}, spec: {nodeName: "+node+", containers: [{name: app, image: app}]}}")
			c.Await("/api/v1/namespaces/default/pods/on-"+node, "status.containerStatuses.0.ready", "true")
		}

		test(site{c, t})
	})
}

func (s site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// grant returns the token of a user with one rule.
func (s site) grant(user, rule string) string {
	s.t.Helper()
	const rbac = "/apis/rbac.authorization.k8s.io/v1/"
	s.Do("POST", rbac+"clusterroles", "{metadata: {name: "+user+"}, rules: [{verbs: [get], "+rule+"}]}")
	s.Do("POST", rbac+"clusterrolebindings", "{metadata: {name: "+user+"}, subjects: [{kind: User, name: "+user+"}], "+
		"roleRef: {kind: ClusterRole, name: "+user+"}}")

	token, err := s.Server.Token(s.t.Context(), apiserver.User{Name: user}, time.Hour)
	s.check(err)
	return token
}

func onNodes(subresource string) string {
	return `apiGroups: [""], resources: [nodes/` + subresource + "]"
}

// connect verifies the node's certificate for its address, as a careful Prometheus does.
func (s site) connect(node string, certificates ...tls.Certificate) (get func(path, token string) (int, string)) {
	s.t.Helper()
	ca, err := s.Server.CA(s.t.Context())
	s.check(err)

	secure := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: certificates}
	secure.RootCAs.AppendCertsFromPEM(ca)
	transport := &http.Transport{DialContext: s.Node("w2").Config().Network.DialContext, TLSClientConfig: secure}
	s.t.Cleanup(transport.CloseIdleConnections)

	status := s.Get("/api/v1/nodes/" + node)
	host := net.JoinHostPort(status.At("status.addresses.0.address"),
		status.At("status.daemonEndpoints.kubeletEndpoint.Port"))

	return func(path, token string) (int, string) { return s.request(transport, "https://"+host+path, token) }
}

func (s site) request(transport http.RoundTripper, url, token string) (code int, body string) {
	r, err := http.NewRequestWithContext(s.t.Context(), "GET", url, nil)
	s.check(err)
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}

	response, err := transport.RoundTrip(r)
	s.check(err)
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	s.check(err)

	return response.StatusCode, string(text)
}

func (s site) expect(code int, node, path, token string, certificates ...tls.Certificate) {
	s.t.Helper()
	time.Sleep(200 * time.Millisecond) // within the limit on logins
	if got, body := s.connect(node, certificates...)(path, token); got != code {
		s.t.Errorf("%s of %s: %d %.200s; want %d", path, node, got, body, code)
	}
}

func TestProxyReachesEveryNode(t *testing.T) {
	scale.Gate(t)

	onSite(t, 1, func(s site) {
		for _, node := range []string{"n1", "w1", "w2"} {
			proxy := "/api/v1/nodes/" + node + "/proxy"
			for path, want := range map[string]string{
				"/metrics":          `kubelet_node_name{node="` + node + `"} 1`,
				"/metrics/cadvisor": `namespace="default",pod="on-` + node + `"} 67108864`,
				"/metrics/resource": `container_cpu_usage_seconds_total{container="app",namespace="default",pod="on-` + node + `"} 3 `,
				"/metrics/probes":   "",
				"/stats/summary":    `"nodeName":"` + node + `"`,
				"/healthz":          "ok",
			} {
				if got := s.Get(proxy + path).Body; !strings.Contains(got, want) {
					s.t.Errorf("%s lacks %s:\n%s", proxy+path, want, got)
				}
			}

			pods := s.Get(proxy + "/pods/")
			if pods.At("items.#") != "1" || pods.At("items.0.metadata.name") != "on-"+node ||
				pods.At("items.0.status.containerStatuses.0.imageID") != "example.com/app@sha256:1" {
				s.t.Errorf("the pods of %s: %s", node, pods.Body)
			}
		}

		s.Get("/api/v1/nodes/w2:10250/proxy/metrics")
		s.Refused(400, "only to the kubelet's paths", "GET", "/api/v1/nodes/w2:22/proxy/metrics", "")
		s.Refused(404, "not found", "GET", "/api/v1/nodes/w3/proxy/metrics", "")
		s.Refused(405, "", "POST", "/api/v1/nodes/w1/proxy/metrics", "")
		s.As("nobody").Refused(403, "nodes/proxy", "GET", "/api/v1/nodes/w1/proxy/metrics", "")
		if code := s.Try("GET", "/api/v1/nodes/w1/proxy/logs/", "").Code; code != 404 {
			s.t.Error("an unknown path has the status", code)
		}

		s.check(s.Node("w2").Close())
		s.Refused(503, "asking node w2", "GET", "/api/v1/nodes/w2/proxy/metrics", "")
	})
}

// Fluent Bit with Use_Kubelet asks for the labels of a short job after the job has ended.
func TestPodsHasTheLatestFinishedPods(t *testing.T) {
	scale.Gate(t)

	const pods = "/api/v1/namespaces/default/pods"

	onSite(t, 1, func(s site) {
		finish := func(node, name string) {
			s.Do("POST", pods, "{metadata: {name: "+name+", labels: {ends: soon}}, "+
				"spec: {nodeName: "+node+", restartPolicy: Never, containers: [{name: app, image: app}]}}")
			s.Await(pods+"/"+name, "status.phase", "Succeeded")
			time.Sleep(time.Second)
		}

		for _, node := range []string{"n1", "w1"} {
			finish(node, "a-"+node)
			finish(node, "b-"+node)

			list := s.Get("/api/v1/nodes/" + node + "/proxy/pods")
			for i, name := range []string{"on-", "b-", "a-"} {
				if got := list.At("items." + strconv.Itoa(i) + ".metadata.name"); got != name+node {
					s.t.Errorf("pod %d of %s is %q, want %s", i, node, got, name+node)
				}
			}
		}

		s.Do("DELETE", pods+"/b-w1", "")
		s.Await("/api/v1/nodes/w1/proxy/pods", "items.#", "2")

		for i := range 251 {
			finish("w2", "job-"+strconv.Itoa(i))
		}
		list := s.Get("/api/v1/nodes/w2/proxy/pods")
		if list.At("items.#") != "251" || list.At("items.250.metadata.name") != "job-1" {
			s.t.Errorf("w2 lists %s pods, up to %s", list.At("items.#"), list.At("items.250.metadata.name"))
		}
	})
}

// The pod of a set, whose row the caches pack.
func TestPodOfASetHasItsImageIDAndItsProbes(t *testing.T) {
	onSite(t, 1, func(s site) {
		s.Do("POST", "/apis/apps/v1/namespaces/default/deployments", `
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeName: w2
      containers: [{name: app, image: app, readinessProbe: {tcpSocket: {port: 80}}}]`)

		const pods = "/api/v1/namespaces/default/pods?labelSelector=app=web"
		s.Await(pods, "items.0.status.containerStatuses.0.imageID", "example.com/app@sha256:1")

		text := s.Get("/api/v1/nodes/w2/proxy/metrics/probes").Body
		if !strings.Contains(text, `probe_type="Readiness",result="successful"} 0`) ||
			strings.Contains(text, `result="failed"} 0`) || strings.Contains(text, "on-w2") {
			s.t.Error(text)
		}
	})
}

func TestPortAsksTheRolesAsAKubeletDoes(t *testing.T) {
	scale.Gate(t)

	permitted := map[string][]string{
		"metrics": {"/metrics", "/metrics/cadvisor", "/metrics/resource", "/metrics/probes"},
		"stats":   {"/stats/summary"},
		"pods":    {"/pods"},
		"healthz": {"/healthz"},
		"proxy":   {"/pods", "/healthz"},
	}

	onSite(t, 1, func(s site) {
		for subresource, paths := range permitted {
			token := s.grant(subresource, onNodes(subresource))
			for _, node := range []string{"n1", "w1"} {
				for _, path := range slices.Concat(permitted["metrics"], permitted["stats"], permitted["proxy"]) {
					if slices.Contains(paths, path) {
						s.expect(200, node, path, token)
					} else {
						s.expect(403, node, path, token)
					}
				}
			}
		}

		one := s.grant("one", onNodes("metrics")+", resourceNames: [w1]")
		s.expect(200, "w1", "/metrics", one)
		s.expect(403, "n1", "/metrics", one)
		s.expect(401, "w1", "/metrics", "")
		s.expect(401, "w1", "/metrics", one+"x")
		s.expect(404, "w1", "/exec/default/on-w1/app", one)

		if port := s.Get("/api/v1/nodes/w2").At("status.daemonEndpoints.kubeletEndpoint.Port"); port != "0" {
			s.t.Error("a node without a port shows", port)
		}
	})
}

func TestPortTakesTheCertificatesOfTheAPIOnly(t *testing.T) {
	onSite(t, 1, func(s site) {
		monitor := apiserver.User{Name: "a", Groups: []string{"system:monitoring"}}
		file, err := s.Server.Kubeconfig(s.t.Context(), monitor, time.Hour)
		s.check(err)

		var kubeconfig struct {
			Users []struct {
				User map[string][]byte `json:"user"`
			} `json:"users"`
		}
		s.check(json.Unmarshal(file, &kubeconfig))

		user := kubeconfig.Users[0].User
		own, err := tls.X509KeyPair(user["client-certificate-data"], user["client-key-data"])
		s.check(err)
		s.expect(200, "w1", "/metrics", "", own)
		s.expect(403, "w1", "/pods", "", own)

		// It has the name of the API's CA, so that the client offers it.
		other, err := certs.NewAuthority("clusterparts-api", time.Hour)
		s.check(err)
		certificate, key, err := other.Issue("a", time.Hour)
		s.check(err)
		foreign, err := tls.X509KeyPair(certificate, key)
		s.check(err)
		s.expect(401, "w1", "/metrics", "", foreign)
	})
}

func TestPortFollowsRevocationsAndANewAuthority(t *testing.T) {
	scale.Gate(t)

	onSite(t, 1, func(s site) {
		token := s.grant("prometheus", onNodes("metrics"))
		s.expect(200, "w1", "/metrics", token)

		s.check(s.Server.Revoke(s.t.Context(), "prometheus"))
		s.expect(200, "w1", "/metrics", token) // no server is asked
		time.Sleep(30 * time.Second)
		s.expect(401, "w1", "/metrics", token)

		s.check(s.Server.RotateAuthority(s.t.Context()))
		time.Sleep(time.Minute)
		s.expect(200, "w1", "/metrics", s.grant("successor", onNodes("metrics")))
	})
}

func TestStrangersAtAScrapersAddressDoNotLockItOut(t *testing.T) {
	onSite(t, 1, func(s site) {
		token := s.grant("prometheus", onNodes("metrics"))
		s.expect(200, "w1", "/metrics", token)
		time.Sleep(time.Minute) // a server has to be asked again

		get, last := s.connect("w1"), 0
		for range 150 {
			last, _ = get("/metrics", "wrong")
		}

		if code, body := get("/metrics", token); code != 200 || last != 429 {
			s.t.Errorf("the stranger gets %d, and the scraper %d %.100s", last, code, body)
		}
	})
}

func TestServerWithoutTheAPIAsksAnother(t *testing.T) {
	onSite(t, 2, func(s site) {
		token := s.grant("prometheus", onNodes("metrics"))
		s.check(s.Clients[1].Server.Close())
		time.Sleep(time.Second)

		s.expect(200, "n2", "/metrics", token)
		s.expect(200, "w1", "/metrics", token)
	})
}

func TestWorkerAsksOnlyAboutItself(t *testing.T) {
	onSite(t, 1, func(s site) {
		ask := func(q nodelink.Question) nodelink.Answer {
			q.Node = "n1"
			a, err := nodelink.Ask(s.t.Context(), s.Node("w2").DialAddon, "", q)
			s.check(err)
			return a
		}

		pods := string(ask(nodelink.Question{Pods: &[]string{"default/on-n1", "default/on-w1", "default/on-w2"}}).Body)
		if strings.Contains(pods, "on-n1") || strings.Contains(pods, "on-w1") || !strings.Contains(pods, "on-w2") {
			s.t.Error("the worker gets", pods)
		}

		token := s.grant("one", onNodes("metrics")+", resourceNames: [n1]")
		if a := ask(nodelink.Question{Review: &nodelink.Review{Token: token, Subresource: "metrics"}}); a.Code != 403 {
			s.t.Errorf("a review for another node: %d %s", a.Code, a.Body)
		}
		if a := ask(nodelink.Question{Review: &nodelink.Review{Token: token, Subresource: "status"}}); a.Code != 400 {
			s.t.Errorf("a review for another subresource: %d %s", a.Code, a.Body)
		}
		if a := ask(nodelink.Question{Get: &nodelink.Get{Path: "/metrics"}}); a.Code != 400 {
			s.t.Errorf("the server's metrics: %d %s", a.Code, a.Body)
		}

		c := s.obtainCertificate("w2")
		if !slices.Equal(c.DNSNames, []string{"w2"}) || len(c.IPAddresses) != 1 ||
			c.VerifyHostname(s.Node("w2").Addr().Addr().String()) != nil || c.IsCA ||
			!slices.Equal(c.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}) {
			s.t.Errorf("the certificate is for %v and %v, with the uses %v", c.DNSNames, c.IPAddresses, c.ExtKeyUsage)
		}
	})
}

func (s site) obtainCertificate(worker string) *x509.Certificate {
	key, err := certs.NewKey()
	s.check(err)
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	s.check(err)

	q := nodelink.Question{Node: "n1", PublicKey: public}
	a, err := nodelink.Ask(s.t.Context(), s.Node(worker).DialAddon, "", q)
	s.check(err)

	block, _ := pem.Decode(a.Body)
	c, err := x509.ParseCertificate(block.Bytes)
	s.check(err)
	return c
}

// A join token with labels makes a row that does not say that its node is a worker.
func TestWorkerGetsNoAddressOfAnAPIWhateverItsRowSays(t *testing.T) {
	onSite(t, 1, func(s site) {
		ctx, store := s.t.Context(), s.Node("n1").Store
		_, err := store.Put(ctx, kube.Prefix+"servers/192.0.2.7:6443", nil) // as another server announces itself
		s.check(err)

		row, err := s.Node("n1").Nodes.Get(ctx, "w2")
		s.check(err)
		row.Value.Status.Worker = false
		row.Value.Status.Addrs = []netip.Addr{s.Node("n1").Addr().Addr(), netip.MustParseAddr("192.0.2.7")}
		_, err = table.New[state.NodeInfo](store, schema.Nodes).Put(ctx, "w2", row.Value)
		s.check(err)

		if c := s.obtainCertificate("w2"); len(c.IPAddresses) > 0 {
			s.t.Error("the certificate is for", c.IPAddresses)
		}
	})
}

func TestNodeShowsItsSystemItsRoleAndItsUse(t *testing.T) {
	onSite(t, 1, func(s site) {
		servers := s.Get("/api/v1/nodes?labelSelector=node-role.kubernetes.io/control-plane=")
		if servers.At("items.#") != "1" || servers.At("items.0.metadata.name") != "n1" {
			s.t.Error("the servers are", servers.Body)
		}

		s.Do("POST", "/api/v1/namespaces/default/pods", `{metadata: {name: a}, spec: {containers: [{name: a, image: a}],
  nodeSelector: {node-role.kubernetes.io/control-plane: ""}}}`)
		s.Await("/api/v1/namespaces/default/pods/a", "spec.nodeName", "n1")

		if runtime.GOOS != "linux" {
			return
		}

		worker := s.Get("/api/v1/nodes/w2")
		for _, field := range []string{"osImage", "kernelVersion", "containerRuntimeVersion", "machineID", "bootID"} {
			if worker.At("status.nodeInfo."+field) == "" {
				s.t.Error("a Node lacks", field)
			}
		}

		if used := s.Get("/apis/metrics.k8s.io/v1beta1/nodes/w2").At("usage.memory"); used == "64Mi" || used == "0" {
			s.t.Error("the machine uses", used)
		}
	})
}

func TestPortInUseFailsOnlyANodeThatNeedsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{})
		defer network.Close()

		host := network.Host("taken")
		other, err := host.Listen(t.Context(), "tcp", ":10250")
		if err != nil {
			t.Fatal(err)
		}
		defer other.Close()

		open := func(cfg nodeapi.Config) error {
			cfg.Network = host
			node := cluster.Config{Addons: []cluster.Addon{nodeapi.Addon(cfg)}}
			c, err := cluster.Local(t.Context(), cluster.LocalConfig{Nodes: 1, InMemory: true, Node: node})
			if err != nil {
				return err
			}
			defer c.Close()

			if row, err := c.Node("n1").Nodes.Get(t.Context(), "n1"); err != nil || row.Value.Status.MetricsPort != 0 {
				t.Errorf("the node names the port %d of another program: %v", row.Value.Status.MetricsPort, err)
			}
			return nil
		}

		if err := open(nodeapi.Config{Listen: ":10250", Optional: true}); err != nil {
			t.Error(err)
		}
		if err := open(nodeapi.Config{Listen: ":10250"}); err == nil {
			t.Error("the node starts without its port")
		}
		if err := open(nodeapi.Config{Listen: "10250"}); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Error("a bare port gives", err)
		}
	})
}
