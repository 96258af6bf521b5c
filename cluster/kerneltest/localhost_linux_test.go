package kerneltest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// serveStreams answers with its address, sends one event of a stream that stays open, or echoes after an upgrade.
func (s *site) serveStreams(at clusterparts.Network, host string, port int) (stop func()) {
	l, err := at.Listen(s.ctx, "tcp", fmt.Sprint(host, ":", port))
	s.must(err)

	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "at "+host) })
	mux.HandleFunc("/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, "data: one\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, _ *http.Request) {
		c, _, _ := w.(http.Hijacker).Hijack()
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(c, c)
	})

	server := &http.Server{Handler: mux}
	go server.Serve(l)

	stop = func() { server.Close() }
	s.Cleanup(stop)
	return stop
}

// openStream returns the body of an answer from the gateway of n1.
func (s *site) openStream(p *pod, path string, header http.Header) io.Reader {
	gateway := netip.AddrPortFrom(s.machineAddrs(1)[0], 80)
	request, err := http.NewRequestWithContext(s.ctx, http.MethodGet, "http://"+gateway.String()+path, nil)
	s.must(err)
	request.Host, request.Header = p.Name+".test", header

	response, err := (&http.Transport{DialContext: s.host("world").DialContext}).RoundTrip(request)
	s.must(err)
	s.Cleanup(func() { response.Body.Close() })
	return response.Body
}

func (s *site) expectLine(from io.Reader, want string) {
	s.Helper()
	if got, err := bufio.NewReader(from).ReadString('\n'); got != want+"\n" {
		s.Errorf("got %.100q, %v; want %.100q", got, err, want)
	}
}

func (s *site) expectEcho(through io.ReadWriter) {
	s.Helper()
	text := strings.Repeat("x", 20000)
	fmt.Fprintln(through, text)
	s.expectLine(through, text)
}

func (s *site) expectPage(gateway string, p *pod, want string) {
	s.Helper()
	if status, got, err := s.askGateway(gateway, p); got != want {
		s.Errorf("from %s to %s: %d %q, %v; want %q", gateway, p.Name, status, got, err, want)
	}
}

func (s *site) expectClosedPort(from dialer, p *pod, port uint16) {
	s.Helper()
	for _, addr := range p.Status.Addrs {
		_, err := from.DialContext(s.ctx, "tcp", netip.AddrPortFrom(addr, port).String())
		if !errors.Is(err, syscall.ECONNREFUSED) {
			s.Errorf("port %d of %v gives %v; want a refusal", port, addr, err)
		}
	}
}

func (s *site) expose(name string, localhost bool) error {
	opts := state.ExposeOptions{Host: name + ".test", Port: fmt.Sprint(webPort), Localhost: localhost}
	_, err := s.nodes["n1"].Expose(s.ctx, "default/"+name, opts)
	return err
}

func TestExposeReachesThePodsLocalhost(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	t.Run("dual stack", func(t *testing.T) { testExposedLocalhost(newSite(t, dualStack), cluster.VXLAN{}) })
	t.Run("IPv6 in VXLAN", func(t *testing.T) {
		testExposedLocalhost(newSite(t, ipv6), cluster.VXLAN{Mode: cluster.VXLANAlways})
	})
}

func testExposedLocalhost(s *site, vxlan cluster.VXLAN) {
	s.configure = func(c *cluster.Config) {
		c.PodNetwork.VXLAN = vxlan
		c.Addons = []cluster.Addon{
			ingress.Addon(ingress.Config{HTTPS: ingress.Off, Workers: new(clusterparts.Selector)}),
		}
	}
	s.startWithWorker()
	s.asGateway("n2")
	gateway, _ := s.asGateway("n1")

	pods := []*pod{s.startPod("one", "n1", "one"), s.startPod("two", "n2", "two")}
	for i, p := range pods {
		s.serveStreams(s.host(p.Status.Node), "127.0.0.1", webPort)
		s.serveStreams(p.sockets, "127.0.0.1", webPort+1)
		s.must(s.expose(p.Name, true))
		s.awaitThroughGateways("with a server only on the node's localhost", false, p)

		for _, host := range []string{"127.0.0.1", "[::1]", ""} {
			stop := s.serveStreams(p.sockets, host, webPort)
			s.expectPage("n1", p, "at "+host)
			s.expectPage("n2", p, "at "+host)
			stop()
		}

		// No policy isolates the pods yet.
		s.serveStreams(p.sockets, "127.0.0.1", webPort)
		s.expectClosedPort(gateway, p, webPort+1)
		for _, other := range []dialer{pods[1-i].sockets, s.host("n1"), s.host("n2")} {
			s.expectClosedPort(other, p, webPort)
		}

		s.must(s.expose(p.Name, false))
		s.expectClosedPort(gateway, p, webPort)
		s.must(s.expose(p.Name, true))
	}

	s.expectStreamsOutliveIsolation(pods)
	s.expectLocalhostAfterRestarts(pods[1])
	s.expectNoLocalhostOfTheMachine()
	s.expectNoLocalhostWithoutTheModules()
}

func (s *site) expectStreamsOutliveIsolation(pods []*pod) {
	var sockets []io.ReadWriter
	for _, p := range pods {
		s.expectLine(s.openStream(p, "/events", http.Header{}), "data: one")
		upgrade := http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
		sockets = append(sockets, s.openStream(p, "/echo", upgrade).(io.ReadWriter))
	}

	s.apply(fmt.Sprintf(admitFrom, ""))
	for i, p := range pods {
		s.expectEcho(sockets[i])
		s.expectPage("n1", p, "at 127.0.0.1")
		s.expectPage("n2", p, "at 127.0.0.1")
	}
}

// expectLocalhostAfterRestarts takes a pod on n2.
func (s *site) expectLocalhostAfterRestarts(p *pod) {
	s.must(s.nodes["n2"].Close())
	s.startNodes("n2")
	s.awaitThroughGateways("after the node's restart", true, p)

	// A changed pod starts again, in another namespace.
	changed := podOn("n2", "two")
	changed.Env = map[string]string{"RUN": "2"}
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, p.Key(), changed))
	s.eventually("the pod starts again", func() error {
		if now := s.runningPod(p.Name); now == nil || now == p {
			return errors.New("not yet")
		}
		return nil
	})

	p = s.runningPod(p.Name)
	stop := s.serveStreams(p.sockets, "[::1]", webPort)
	s.awaitThroughGateways("after the pod's restart", true, p)
	stop()

	// A server on all addresses does not depend on the node's program.
	s.serveStreams(p.sockets, "", webPort)
	socket := s.openStream(p, "/echo", http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}})
	s.must(s.nodes["n2"].Close())
	s.expectEcho(socket.(io.ReadWriter))
	s.startNodes("n2")
}

func (s *site) expectNoLocalhostOfTheMachine() {
	onMachine := podOn("n1", "host")
	onMachine.HostNetwork = true
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, "default/host", onMachine))

	if err := s.expose("host", true); !errors.Is(err, errors.ErrUnsupported) {
		s.Errorf("for a pod with HostNetwork: %v", err)
	}
}

func (s *site) changeStatus(node string, change func(*state.NodeStatus)) {
	rows := table.New[cluster.NodeInfo](s.nodes["n1"].Store, s.nodes["n1"].Nodes.Prefix())
	s.stored(rows.Update(s.ctx, node, func(i *cluster.NodeInfo) error {
		change(&i.Status)
		return nil
	}))
}

func (s *site) expectNoLocalhostWithoutTheModules() {
	s.changeStatus("n2", func(status *state.NodeStatus) { status.RefusesLocalhost = true })

	s.must(s.expose("one", true))
	if err := s.expose("two", true); !errors.Is(err, errors.ErrUnsupported) {
		s.Errorf("on a kernel without the modules: %v", err)
	}
}
