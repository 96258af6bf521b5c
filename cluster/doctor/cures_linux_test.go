package doctor

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/doctor/internal/firewall"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/hints"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// moveBehindRouter makes the node a worker whose server has a tunnel, and sees it at an address.
func (e exam) moveBehindRouter(tunnel hints.Tunnel, seenAs string) {
	client, _ := netip.ParseAddr(seenAs)
	e.Worker = true
	e.servers[0].addr = netip.MustParseAddrPort("10.9.0.1:7000")
	e.servers[0].hints = hints.Network{Tunnel: tunnel, Client: client}
}

func (e exam) listFaults() []Finding {
	return slices.DeleteFunc(e.findAll(), func(f Finding) bool { return f.Severity < Warning })
}

func TestNoCommandWhereItCouldCutTheNodeOff(t *testing.T) {
	nodePort, dnsPort := netip.MustParseAddrPort("0.0.0.0:7000"), netip.MustParseAddrPort("0.0.0.0:53")
	second := link{name: "eth1", addrs: []netip.Prefix{netip.MustParsePrefix("10.1.0.2/24")}, leadsOut: true}

	for want, spoil := range map[string]func(exam){
		"has not told its tunnel":    func(e exam) { e.moveBehindRouter("", "") },
		"CrossSubnet on the servers": func(e exam) { e.moveBehindRouter(hints.NoTunnel, "10.0.0.2") },
		"Behind NAT, only WireGuard": func(e exam) { e.moveBehindRouter(hints.VXLAN, "10.9.0.7") },
		"is WireGuard, and this node's is VXLAN": func(e exam) {
			e.moveBehindRouter(hints.WireGuard, "10.9.0.7")
			e.network.VXLAN.Mode = state.VXLANCrossSubnet
		},
		"is WireGuard, and this node's is none": func(e exam) { e.servers[0].hints.Tunnel = hints.WireGuard },
		"no address of that family": func(e exam) {
			e.network.Pods = []netip.Prefix{netip.MustParsePrefix("fd00:244::/104")}
			e.sysctls[forwardingSysctl(true, "all")] = "1"
		},
		"if a router forwards": func(e exam) { e.Node.Advertise = netip.MustParseAddrPort("10.9.9.9:0") },
		"also has 10.1.0.2": func(e exam) {
			e.defaultSource, e.servers, e.links = e.servers[0].source, nil, append(e.links, second)
		},
		"so give the node another port": func(e exam) {
			e.listeners = []listener{{addr: nodePort, protocol: "tcp", pid: 9, program: "sshd"}}
		},
		"this machine's node": func(e exam) {
			e.listeners = []listener{{addr: nodePort, protocol: "tcp", pid: 9, isSibling: true}}
		},
		"so make that program listen": func(e exam) {
			e.listeners = []listener{{addr: dnsPort, protocol: "udp", pid: 9}}
			e.resolvesLocally = e.hasOwnResolver("nameserver 127.0.0.1\n")
		},
		"Another server agrees": func(e exam) {
			e.servers = append(e.servers, e.servers[0])
			e.servers[1].clockOffset = time.Hour
		},
		"a clock that you trust": func(e exam) { e.hasJoined, e.servers[0].clockOffset = true, time.Hour },
		"must carry 1280":        func(e exam) { e.servers[0].pathMTU = 1200 },
		"with all its files":     func(e exam) { e.hasJoined, e.fileSystem = true, readOnlySystem },
		"the ranges on the servers": func(e exam) {
			e.Worker, e.routes = true, []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}
		},
	} {
		e := newHealthyExam(t)
		spoil(e)

		faults := e.listFaults()
		if len(faults) != 1 || !strings.Contains(faults[0].Text+faults[0].Advice, want) ||
			len(faults[0].Commands)+len(faults[0].Changes) > 0 {
			t.Errorf("got %+v; want only the advice %q", faults, want)
		}
	}
}

func TestWorkerBehindNATTakesItsServersWireGuard(t *testing.T) {
	e := newHealthyExam(t)
	e.moveBehindRouter(hints.WireGuard, "10.9.0.7")
	if faults := e.listFaults(); len(faults) > 0 {
		t.Errorf("got %+v", faults)
	}
}

func TestZFSIsJudgedByItsVersion(t *testing.T) {
	for version, want := range map[string]Severity{
		"0.8.3-1": Problem, "2.1.11-1\n": Problem, "2.2.0-rc1": OK, "2.10.0": OK, "3.0.0": OK, "": Warning,
	} {
		e := newHealthyExam(t)
		e.fileSystem, e.zfsVersion = zfsSystem, version
		if got := e.checkDirectory()[0]; got.Severity != want {
			t.Errorf("%q: got %+v; want %v", version, got, want)
		}
	}
}

func TestSettingsOfUpkeepAreFound(t *testing.T) {
	root := fstest.MapFS{
		"etc/nftables.conf":           {Data: []byte("flush ruleset\n")},
		"etc/sysconfig/nftables.conf": {Data: []byte("# flush ruleset\n")},
		"etc/sysctl.d/10-a.conf":      {Data: []byte("net.ipv6.conf.all.forwarding=0\nnet.ipv4.ip_forward = 0\n")},
		"usr/lib/sysctl.d/10-a.conf":  {Data: []byte("net.ipv4.ip_forward=1\n")},
		"etc/sysctl.conf":             {Data: []byte("#net.ipv4.ip_forward=1\nnet/ipv6/conf/all/forwarding=1\n")},
		"run/systemd/netif/links/2":   {Data: []byte("ADMIN_STATE=configured\n")},
		"run/systemd/netif/links/3":   {Data: []byte("ADMIN_STATE=unmanaged\n")},
		"run/systemd/netif/links/4":   {Data: []byte("ADMIN_STATE=configuring\n")},
	}
	links := []link{{name: "eth0", index: 2}, {name: "cpnode", index: 3}, {name: "cpod1", index: 4}}

	e := newHealthyExam(t)
	e.network.Pods = append(e.network.Pods, netip.MustParsePrefix("fd00:244::/104"))
	e.upkeep = upkeepFacts{
		flushedBy:       listFlushes(root, "ExecStop={ argv[]=/usr/sbin/nft flush ruleset ; }\nActiveState=active\n"),
		forwardingOffIn: findForwardingOff(root),
		managedLinks:    listManagedLinks(root, links),
	}

	want := []string{"in nftables.service and /etc/nftables.conf.", "/etc/sysctl.d/10-a.conf turns", "cpod1"}
	hasText := func(f Finding, text string) bool { return strings.Contains(f.Text, text) }
	if got := e.checkUpkeep(); !slices.EqualFunc(got, want, hasText) {
		t.Errorf("got %+v; want %q", got, want)
	}

	if got := listFlushes(root, "ActiveState=inactive\nUnitFileState=disabled\n"); len(got) > 0 {
		t.Errorf("a unit that is off flushes in %v", got)
	}
}

func TestFirewallIsTriedWithEachServer(t *testing.T) {
	for rule, want := range map[string]Severity{
		"INPUT -s 10.0.0.1/32 -p tcp -m tcp --dport 7000":  Problem,
		"INPUT -s 10.0.0.3/32 -p tcp -m tcp --dport 7000":  Problem,
		"OUTPUT -d 10.0.0.3/32 -p udp -m udp --dport 7000": Problem,
		"FORWARD -s 10.0.0.3/32":                           Problem,
		"INPUT -s 10.0.0.4/32":                             OK,
	} {
		e := newHealthyExam(t)
		e.servers = append(e.servers, e.servers[0])
		e.servers[1].addr = netip.MustParseAddrPort("10.0.0.3:7000")

		const chains = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n"
		e.tables = firewall.ParseIPTables("iptables", "ip", chains+"-A "+rule+" -j DROP\nCOMMIT\n")
		if got := e.checkFirewall()[0]; got.Severity != want {
			t.Errorf("%s: got %+v; want %v", rule, got, want)
		}
	}
}

func TestMachineWithoutLoopDevicesIsWarnedOf(t *testing.T) {
	for cause, want := range map[error]Severity{nil: OK, os.ErrPermission: Unchecked, os.ErrNotExist: Warning} {
		e := newHealthyExam(t)
		e.Containers, e.limitsErr = true, cause
		if got := e.checkDirectory(); got[len(got)-1].Severity != want {
			t.Errorf("%v: got %+v; want %v", cause, got, want)
		}
	}
}
