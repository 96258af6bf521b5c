package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/doctor/internal/firewall"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
)

const (
	dnsPort = 53
	// workerProbePort is where other nodes probe whether they reach a worker's pods.
	workerProbePort = 9

	podLinkPrefix  = "cpod"
	nodeLinkPrefix = "cpnode"
	samplePodLink  = podLinkPrefix + "0af40002"
	samplePodPort  = 8080
)

func resolverAddr(pods netip.Prefix) netip.Addr { return podnet.ResolverAddr(pods.Addr()) }

// opening is traffic that a node needs, as one rule would accept it. A zero field matches all.
type opening struct {
	purpose             string
	hook                firewall.Hook
	onlyAnswers         bool
	fromPodLinks        bool
	source, destination netip.Prefix
	protocol            string
	port                uint16

	samples []firewall.Packet
}

// addSample fills in what the opening itself says.
func (o *opening) addSample(p firewall.Packet) {
	p.Hook, p.Protocol, p.Port = o.hook, cmp.Or(o.protocol, "tcp"), cmp.Or(o.port, samplePodPort)
	o.samples = append(o.samples, p)
}

// uplink is how the node meets other nodes.
type uplink struct {
	name  string
	addr  netip.Addr
	peers []netip.Addr // at least one
}

// findUplink lets the machine's own address stand for its network, if no server is known.
func (e exam) findUplink() uplink {
	addr := e.nodeAddr()
	if _, isOwn := e.findLink(addr); !isOwn { // a router translates it
		addr = cmp.Or(e.sourceTowardsServers(), netip.IPv4Unspecified())
	}

	own, _ := e.findLink(addr)
	u := uplink{name: own.name, addr: addr}
	for _, s := range e.servers {
		if s.source.IsValid() && s.addr.Addr().Is4() == addr.Is4() {
			u.peers = append(u.peers, s.addr.Addr())
		}
	}
	if len(u.peers) == 0 {
		u.peers = []netip.Addr{addr}
	}

	return u
}

func (e exam) listOpenings() (all []opening) {
	u := e.findUplink()
	for _, p := range e.ports {
		if p.addr.IsLoopback() {
			continue
		}

		purpose := fmt.Sprintf("%v, for %s", p, p.purpose)
		in := opening{purpose: purpose, hook: firewall.Input, protocol: p.protocol, port: p.number}
		for _, peer := range u.peers {
			in.addSample(firewall.Packet{In: u.name, Source: peer, Destination: u.addr})
		}
		all = append(all, in)

		// The node also sends to these ports of other nodes: its own kind, and those of tunnels.
		if p.purpose == forOtherNodes || p.protocol == "udp" {
			out := opening{purpose: "outgoing " + purpose, hook: firewall.Output, protocol: p.protocol, port: p.number}
			for _, peer := range u.peers {
				out.addSample(firewall.Packet{Out: u.name, Source: u.addr, Destination: peer})
			}
			all = append(all, out)
		}
	}

	for _, s := range e.servers {
		out := opening{
			purpose:  "connections to the servers",
			hook:     firewall.Output,
			protocol: "tcp",
			port:     s.addr.Port(),
		}
		if s.source.IsValid() {
			out.addSample(firewall.Packet{Out: u.name, Source: s.source, Destination: s.addr.Addr()})
			all = append(all, out)
		}
	}

	for _, pods := range e.network.Pods {
		for _, peer := range u.peers {
			all = append(all, e.listPodOpenings(u, peer, pods)...)
		}
	}

	return all
}

func (e exam) listPodOpenings(u uplink, peer netip.Addr, pods netip.Prefix) (all []opening) {
	nodeInPods, pod := pods.Addr().Next(), pods.Addr().Next().Next()

	// Any address outside will do for a family that the uplink lacks.
	outside := netip.MustParseAddr("198.51.100.1")
	if pods.Addr().Is6() {
		outside = netip.MustParseAddr("2001:db8::1")
	}
	if peer.Is4() != pod.Is4() {
		peer = outside
	}

	// While a node is down, a server answers the queries of its pods.
	resolver := netip.PrefixFrom(resolverAddr(pods), pod.BitLen())
	for _, protocol := range []string{"udp", "tcp"} {
		dns := opening{purpose: "the DNS queries of pods", hook: firewall.Input, protocol: protocol, port: dnsPort}
		dns.source, dns.destination = pods, resolver
		dns.addSample(firewall.Packet{In: samplePodLink, Source: pod, Destination: resolver.Addr()})
		if !e.Worker {
			dns.addSample(firewall.Packet{In: u.name, Source: pod, Destination: resolver.Addr()})
		}
		all = append(all, dns)
	}

	if e.Worker {
		probe := opening{
			purpose:  "the probes of other nodes",
			hook:     firewall.Input,
			protocol: "tcp",
			port:     workerProbePort,
		}
		probe.destination = pods
		probe.addSample(firewall.Packet{In: u.name, Source: peer, Destination: nodeInPods})
		all = append(all, probe)
	}

	from := opening{purpose: "packets from pods", hook: firewall.Forward, fromPodLinks: true, source: pods}
	from.addSample(firewall.Packet{In: samplePodLink, Out: u.name, Source: pod, Destination: outside})

	// A node port may lead to a pod on another node, so no interface says that a packet is for a pod.
	to := opening{purpose: "packets to pods", hook: firewall.Forward, destination: pods}
	to.addSample(firewall.Packet{In: u.name, Out: samplePodLink, Source: peer, Destination: pod})
	to.addSample(firewall.Packet{In: u.name, Out: samplePodLink, Source: pod, Destination: pod.Next()})
	to.addSample(firewall.Packet{In: u.name, Out: u.name, Source: peer, Destination: pod, Translated: true})

	// Docker accepts only the answers to its own containers.
	answers := opening{purpose: "answers from other nodes' pods", hook: firewall.Forward, protocol: "udp"}
	answers.onlyAnswers, answers.source = true, pods
	answers.addSample(firewall.Packet{In: u.name, Out: u.name, Source: pod, Destination: peer, IsAnswer: true})

	own := opening{purpose: "the node's connections to pods", hook: firewall.Output, destination: pods}
	own.addSample(firewall.Packet{Out: samplePodLink, Source: nodeInPods, Destination: pod})

	return append(all, from, to, answers, own)
}

// obstacle is all that one firewall drops, for certain or perhaps.
type obstacle struct {
	wall     wall
	doubt    string
	purposes []string
	commands []string
}

func (e exam) checkFirewall() (findings []Finding) {
	var obstacles []*obstacle
	for _, o := range e.listOpenings() {
		for _, sample := range o.samples {
			for _, drop := range firewall.Trace(e.tables, sample) {
				w := identifyWall(drop, o.hook)
				i := slices.IndexFunc(obstacles, func(known *obstacle) bool {
					return known.wall.name == w.name && known.doubt == drop.Doubt
				})
				if i < 0 {
					i, obstacles = len(obstacles), append(obstacles, &obstacle{wall: w, doubt: drop.Doubt})
				}

				obstacles[i].purposes = appendMissing(obstacles[i].purposes, o.purpose)
				obstacles[i].commands = appendMissing(obstacles[i].commands, w.allow(o, drop)...)
			}
		}
	}

	for _, o := range obstacles {
		findings = append(findings, o.describe())
	}

	for _, err := range e.firewallErrs {
		finding := newFinding(Unchecked, "Some rules are unknown: %v.", err)
		if missing, isMissing := errors.AsType[*exec.Error](err); isMissing && missing.Name == "nft" {
			finding = e.withInstallation(finding, "nftables")
		}
		findings = append(findings, finding)
	}

	return orPassed(findings, "This machine's rules let the node's traffic pass.")
}

func (o *obstacle) describe() Finding {
	finding := newFinding(Problem, "%s blocks %s.", o.wall.name, strings.Join(o.purposes, "; "))
	if o.doubt != "" {
		finding = newFinding(Unchecked, "%s may block %s. That depends on %s.",
			o.wall.name, strings.Join(o.purposes, "; "), o.doubt)
	}

	finding.Text = strings.TrimSpace(finding.Text + " " + o.wall.caution)
	return finding.withCommands(o.commands...).withCommands(o.wall.finish...).withAdvice("%s", o.wall.advice)
}

func appendMissing(list []string, more ...string) []string {
	for _, text := range more {
		if !slices.Contains(list, text) {
			list = append(list, text)
		}
	}
	return list
}
