package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// startWithWorker starts the server n1, the worker n2 and then the other servers.
func (s *site) startWithWorker(servers ...string) {
	s.Helper()
	configure := s.configure
	s.configure = func(c *cluster.Config) {
		configure(c)
		if c.Name == "n1" {
			c.Token = cluster.NewCluster
			return
		}

		role := cluster.ServerRole
		if c.Name == "n2" {
			role, c.Listen, c.Learner = cluster.WorkerRole, "", false
		}

		var err error
		c.Token, err = s.nodes["n1"].Credentials.CreateToken(s.ctx, cluster.TokenOptions{Role: role})
		s.must(err)
	}

	s.startNodes("n1")
	// Without a row its gateway would be refused at first, and ask again only after a third of a lease.
	s.stored(s.nodes["n1"].Nodes.Put(s.ctx, "n2", cluster.NodeInfo{}))
	s.startNodes(append([]string{"n2"}, servers...)...)
}

func (s *site) apply(manifests string) {
	s.Helper()
	_, _, err := s.nodes["n1"].Apply(s.ctx, []byte(manifests))
	s.must(err)
	s.settle()
}

const (
	webPort = 8081

	serviceAndIngress = `{apiVersion: v1, kind: Service, metadata: {name: %[1]s},
  spec: {selector: {app: %[1]s}, ports: [{port: 8000, targetPort: 8081}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s}, spec: {rules: [{host: %[1]s.test,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 8000}}}}]}}]}}`

	admitFrom = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all},
  spec: {podSelector: {}, policyTypes: [Ingress], ingress: [%s]}}`
	fromGateways = `{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}}]}`
)

// serveClientAddr answers each request to a pod with the address of its client.
func (s *site) serveClientAddr(p *pod) {
	l, err := p.sockets.Listen(s.ctx, "tcp", fmt.Sprint(":", webPort))
	s.must(err)

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		io.WriteString(w, host)
	})}
	go server.Serve(l)
	s.Cleanup(func() { server.Close() })
}

// askGateway returns the status of a request from outside, and the answer.
func (s *site) askGateway(node string, p *pod) (status int, answer string, err error) {
	gateway := netip.AddrPortFrom(s.machineAddrs(int(node[1] - '0'))[0], 80)
	request, err := http.NewRequestWithContext(s.ctx, http.MethodGet, "http://"+gateway.String(), nil)
	s.must(err)
	request.Host = p.Name + ".test"

	transport := &http.Transport{DialContext: s.host("world").DialContext, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	return response.StatusCode, string(body), err
}

// awaitThroughGateways waits until all gateways reach all of the pods, or none of them.
func (s *site) awaitThroughGateways(what string, isAdmitted bool, pods ...*pod) {
	s.Helper()
	for node := range s.nodes {
		for _, p := range pods {
			s.eventually(what+": from "+node+" to "+p.Name, func() error {
				status, answer, err := s.askGateway(node, p)
				if err == nil && (isAdmitted && status != http.StatusOK || !isAdmitted && status < 500) {
					err = fmt.Errorf("%d %s", status, answer)
				}
				return err
			})
		}
	}
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

func (f dialFunc) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return f(ctx, network, address)
}

// asGateway returns when all nodes know the node's gateway.
func (s *site) asGateway(node string) (_ dialer, addrs []netip.Addr) {
	s.Helper()
	s.eventually(node+" has a gateway", func() error {
		row, err := s.nodes["n1"].Nodes.Get(s.ctx, node)
		addrs = row.Value.Status.GatewayAddrs()
		if err == nil && addrs == nil {
			err = errors.New("its row names none")
		}
		return err
	})

	s.settle()
	return dialFunc(s.nodes[node].DialAsGateway), addrs
}

func (s *site) expectDenial(from dialer, to netip.AddrPort) {
	s.Helper()
	if got, err := fetchAnswer(s.ctx, from, to); !errors.As(err, new(*netpolicy.DeniedError)) {
		s.Errorf("%v answers %q, %v; want a denial", to, got, err)
	}
}

// The gateways of a server, a worker and a server without pods get the same answers from the policies, wherever the pod
// runs.
func TestPoliciesNameTheGateways(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	t.Run("routed", func(t *testing.T) { testPoliciesNameTheGateways(t, cluster.VXLAN{}) })
	t.Run("VXLAN", func(t *testing.T) {
		scale.Nightly(t)
		testPoliciesNameTheGateways(t, cluster.VXLAN{Mode: cluster.VXLANAlways})
	})
}

func testPoliciesNameTheGateways(t *testing.T, vxlan cluster.VXLAN) {
	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) {
		c.PodNetwork.VXLAN = vxlan
		c.Addons = []cluster.Addon{
			ingress.Addon(ingress.Config{HTTPS: ingress.Off, Workers: new(clusterparts.Selector)}),
		}
		if c.Name == "n3" {
			c.Run = nil
		}
	}

	s.startWithWorker("n3")

	pods := []*pod{s.startPod("one", "n1", "one"), s.startPod("two", "n2", "two")}
	for _, p := range pods {
		s.serveClientAddr(p)
		s.apply(fmt.Sprintf(serviceAndIngress, p.Name))
	}

	for node := range s.nodes {
		s.asGateway(node)
	}

	// Backends, and nodes that know no gateways, see the address that they have always seen.
	expectMachineAsSource := func() {
		gateway, _ := s.asGateway("n1")
		source := s.machineAddrs(1)[0]
		if vxlan.Mode != "" {
			source = s.prefixesOf("n1")[0].Addr().Next()
		}
		s.expectAnswer(gateway, pods[1].echoAddr(0), "two", source)
	}

	s.expectVerdictOfAll(true, pods)
	expectMachineAsSource()

	s.apply(fmt.Sprintf(admitFrom, fromGateways))
	s.awaitThroughGateways("with the rule for their namespace", true, pods...)
	s.expectOnlyGatewaysAdmitted(pods)

	s.apply(fmt.Sprintf(admitFrom, "")) // the gateways have connections to the pods by now
	s.awaitThroughGateways("under default-deny", false, pods...)
	s.expectNodesReachTheirPods(pods)

	s.apply(fmt.Sprintf(admitFrom, `{from: [{namespaceSelector: {matchLabels: {role: edge}},
  podSelector: {matchLabels: {app.kubernetes.io/name: ingress-nginx}}}]}`))
	s.expectVerdictOfAll(false, pods)
	s.apply(`{apiVersion: v1, kind: Namespace, metadata: {name: ingress-nginx, labels: {role: edge}}}`)
	s.expectVerdictOfAll(true, pods)

	s.apply(fmt.Sprintf(admitFrom,
		`{from: [{ipBlock: {cidr: 192.168.0.0/24}}, {ipBlock: {cidr: "fd00:192:168::/64"}}]}`))
	s.expectVerdictOfAll(true, pods)
	if vxlan.Mode == "" {
		expectMachineAsSource()
	}

	s.apply(`{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: closed},
  spec: {tier: Admin, priority: 1, subject: {namespaces: {}},
    ingress: [{action: Deny, from: [{namespaces: {matchLabels: {role: edge}}}]}]}}`)
	s.expectVerdictOfAll(false, pods)
}

// expectVerdictOfAll connects once from each gateway to each address of the pods.
func (s *site) expectVerdictOfAll(isAdmitted bool, pods []*pod) {
	s.Helper()
	for _, n := range s.nodes {
		for _, p := range pods {
			for family := range s.families {
				if isAdmitted {
					s.expectAnswer(dialFunc(n.DialAsGateway), p.echoAddr(family), p.Name, netip.Addr{})
				} else {
					s.expectDenial(dialFunc(n.DialAsGateway), p.echoAddr(family))
				}
			}
		}
	}
}

// expectNodesReachTheirPods tries the ways of probes, and of port-forward, the API's proxy and webhooks. A gateway has
// no such way, also not through a service's address.
func (s *site) expectNodesReachTheirPods(pods []*pod) {
	s.Helper()
	for _, p := range pods {
		s.expectAnswer(s.host(p.Status.Node), p.echoAddr(0), p.Name, netip.Addr{})

		c, err := s.nodes["n3"].DialPod(s.ctx, p.Key(), 8080)
		s.must(err)
		answer, err := io.ReadAll(c)
		c.Close()
		if !strings.HasPrefix(string(answer), p.Name+" ") {
			s.Errorf("DialPod gets %q from %s: %v", answer, p.Name, err)
		}

		service, err := s.nodes["n1"].Services.Get(s.ctx, p.Key())
		s.must(err)
		s.expectDenial(dialFunc(s.nodes[p.Status.Node].DialAsGateway), netip.AddrPortFrom(service.Value.VIPs[0], 8000))
	}
}

// expectOnlyGatewaysAdmitted has the other programs of n1 try to reach the pod on n2, and that pod try to reach n1 at
// the address of its gateway.
func (s *site) expectOnlyGatewaysAdmitted(pods []*pod) {
	s.Helper()
	gateway, addrs := s.asGateway("n1")
	near, far := pods[0], pods[1]

	for family, addr := range addrs {
		s.expectAnswer(gateway, far.echoAddr(family), far.Name, addr)
		s.expectSilence(s.host("n1"), far.echoAddr(family))
		s.expectSilence(near.sockets, far.echoAddr(family))

		if c, err := s.host("n1").ListenPacket(s.ctx, "udp", netip.AddrPortFrom(addr, 0).String()); err == nil {
			c.Close()
			s.Errorf("any program can bind %v", addr)
		}

		ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
		c, err := far.sockets.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, 80).String())
		cancel()
		if err == nil {
			c.Close()
			s.Errorf("a pod reaches a server of n1 at %v", addr)
		}
	}
}
