package kerneltest

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// roomOn returns a pod with a TCP and a UDP port, whose host ports the node chooses.
func roomOn(node string) workload.Pod {
	p := podOn(node, "room")
	p.Ports = append(p.Ports, clusterparts.PodPort{Name: "inbox", Port: inboxPort, Protocol: clusterparts.UDP})
	p.HostPorts = []scheduler.HostPort{{}, {Protocol: clusterparts.UDP}}
	return p
}

func podWithHostPort(node string, port uint16) workload.Pod {
	p := podOn(node, "fixed")
	p.HostPorts = []scheduler.HostPort{{Port: port}}
	p.PortMappings = []workload.PortMapping{{Host: port, Pod: 8080}}
	return p
}

// expectRoomReached sends one datagram, so the port must be forwarded already.
func (s *site) expectRoomReached(p workload.Pod) {
	s.Helper()
	world := s.host("world")
	s.expectAnswer(world, p.HostAddr("echo"), p.Name, s.machineAddrs(worldHost)[0])
	s.expectAnswer(world, netip.AddrPortFrom(s.machineAddrs(2)[1], p.HostAddr("8080").Port()), p.Name, netip.Addr{})

	in := s.openInbox(s.runningPod(p.Name).sockets)
	c, err := world.DialContext(s.ctx, "udp", p.HostAddr("inbox").String())
	s.must(err)
	defer c.Close()

	fmt.Fprint(c, p.Name)
	s.awaitDatagrams(in, p.Name, 1)
}

func (s *site) expectPodWaits(name, words string) {
	s.Helper()
	s.eventually(name+" says why it waits", func() error {
		row, err := s.nodes["n1"].Pods.Get(s.ctx, "default/"+name)
		if s.runningPod(name) != nil {
			s.Fatalf("%s runs: %+v", name, row.Value.Status)
		}
		if err == nil && !strings.Contains(row.Value.Status.Message, words) {
			err = fmt.Errorf("%+v", row.Value.Status)
		}
		return err
	})
}

// Of eight ports, another program has one and a pod has fixed one. That leaves six, for three rooms.
func TestWorkerChoosesHostPorts(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) { c.PodNetwork.Ports = [2]uint16{21000, 21007} }
	s.startWithWorker()
	n, world := s.nodes["n1"], s.host("world")

	programs := netip.AddrPortFrom(s.machineAddrs(2)[1], 21000).String()
	defer s.answerAsMachine("n2", programs)()
	socket, err := s.host("n2").ListenPacket(s.ctx, "udp", programs)
	s.must(err)
	defer socket.Close()

	s.stored(n.Pods.Put(s.ctx, "default/fixed", podWithHostPort("n2", 21001)))
	fixed := s.awaitReady("fixed")

	s.stored(n.Sets.Put(s.ctx, "default/room", workload.Set{Replicas: 3, Pod: roomOn("n2")}))
	_, err = n.Sets.Wait(s.ctx, "default/room")
	s.must(err)
	rooms, err := n.Sets.Pods(s.ctx, "default/room")
	s.must(err)
	for _, p := range rooms {
		s.expectRoomReached(p)
	}

	s.stored(n.Pods.Put(s.ctx, "default/rival", podWithHostPort("n2", rooms[0].HostAddr("echo").Port())))
	s.expectPodWaits("rival", "0/2 nodes")
	s.stored(n.Pods.Delete(s.ctx, "default/rival"))

	// The pods keep their ports while the node's program is away, and afterwards.
	s.must(s.nodes["n2"].Close())
	s.expectAnswer(world, rooms[0].HostAddr("echo"), rooms[0].Name, netip.Addr{})
	s.startNodes("n2")

	s.stored(n.Pods.Put(s.ctx, "default/late", roomOn("n2")))
	s.expectPodWaits("late", "choosing a host port from 21000 to 21007")
	for _, p := range append(rooms, fixed) {
		if now := s.awaitReady(p.Name).Status.HostAddrs; !slices.Equal(now, p.Status.HostAddrs) {
			t.Errorf("%s had %v, and has %v", p.Name, p.Status.HostAddrs, now)
		}
		s.expectAnswer(world, p.HostAddr("echo"), p.Name, netip.Addr{})
	}
	s.expectAnswer(world, programs, "n2", netip.Addr{})

	s.stored(n.Sets.Put(s.ctx, "default/room", workload.Set{Replicas: 2, Pod: roomOn("n2")}))
	s.expectRoomReached(s.awaitReady("late"))
}

func TestExposedPortAnswersAtOnceUnderADenyingPolicy(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.configure = func(c *cluster.Config) {
		c.Addons = []cluster.Addon{ingress.Addon(ingress.Config{HTTPS: ingress.Off})}
	}
	s.startWithWorker()

	box, other := s.startPod("box", "n2", "box"), s.startPod("other", "n1", "box")
	s.serveClientAddr(box)
	s.apply(fmt.Sprintf(admitFrom, ""))

	opts := state.ExposeOptions{Host: "box.test", Port: fmt.Sprint(webPort)}
	_, err := s.nodes["n1"].Expose(s.ctx, "default/box", opts)
	s.must(err)
	if status, answer, err := s.askGateway("n1", box); status != http.StatusOK {
		t.Errorf("the gateway answers %d %q, %v", status, answer, err)
	}

	gateway, _ := s.asGateway("n1")
	s.expectDenial(gateway, box.echoAddr(0))
	s.expectSilence(other.sockets, netip.AddrPortFrom(box.Status.Addrs[0], webPort))
}
