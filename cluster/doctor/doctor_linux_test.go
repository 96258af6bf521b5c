package doctor

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/doctor/internal/firewall"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// The tests of cluster/orchestrator run the commands on simulated machines. These tests have the findings that no
// namespace can have, or whose commands would reach beyond one.

func newHealthyExam(t *testing.T) exam {
	node, err := Config{
		Node: cluster.Config{
			Dir:        t.TempDir(),
			Listen:     ":7000",
			PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces},
		},
		Containers: true,
	}.describeNode()
	if err != nil {
		t.Fatal(err)
	}

	own := netip.MustParsePrefix("10.0.0.2/24")
	return exam{node, &facts{
		kernel:   nft.KernelVersion{6, 1},
		links:    []link{{name: "eth0", mtu: 1500, addrs: []netip.Prefix{own}, leadsOut: true}},
		sysctls:  map[string]string{forwardingSysctl(false, "all"): "1"},
		cgroups:  cgroupFacts{isMounted: true, isUnified: true},
		programs: map[string]error{"crun": exec.ErrNotFound, "runc": nil, "dnf": nil},
		servers: []server{
			{name: "10.0.0.1:7000", addr: netip.MustParseAddrPort("10.0.0.1:7000"), source: own.Addr(), pathMTU: 1500},
		},
	}}
}

func TestFindings(t *testing.T) {
	for _, finding := range newHealthyExam(t).findAll() {
		if finding.Severity != OK {
			t.Errorf("a healthy machine has %+v", finding)
		}
	}

	dns := listener{addr: netip.MustParseAddrPort("0.0.0.0:53"), protocol: "udp", pid: 9, unit: "dns'masq.service"}
	for _, c := range []struct {
		check    string
		severity Severity
		want     string
		spoil    func(exam)
	}{
		{"kernel", Problem, "Install Linux 5.9", func(e exam) { e.kernel = nft.KernelVersion{5, 4} }},
		{"kernel", Problem, "modprobe -a nf_tables", func(e exam) { e.nftablesErr = errors.ErrUnsupported }},
		{"address", Warning, "No interface has", func(e exam) { e.Node.Advertise = netip.MustParseAddrPort("10.9.9.9:0") }},
		{"ports", Problem, `systemctl disable --now 'dns'\''masq.service'`, func(e exam) { e.listeners = []listener{dns} }},
		{"firewall", Unchecked, "dnf install -y nftables", func(e exam) {
			e.firewallErrs = []error{&exec.Error{Name: "nft", Err: exec.ErrNotFound}}
		}},
		{"firewall", Unchecked, "depends on rule 1 of the chain INPUT", func(e exam) {
			e.tables = firewall.ParseIPTables("iptables", "ip", "*filter\n:INPUT DROP\n-A INPUT -m geoip -j ACCEPT")
		}},
		{"forwarding", Problem, "sysctl -w net/netfilter/nf_conntrack_max=2000", func(e exam) {
			e.sysctls[conntrackCount], e.sysctls[conntrackMax] = "950", "1000"
		}},
		{"routes", Problem, "All nodes need the same ranges", func(e exam) {
			e.hasJoined, e.routes = true, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		}},
		{"routes", Problem, `PodNetwork.Services=["172.30.0.0/16"]`, func(e exam) {
			e.routes = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		}},
		{"cgroups", Problem, "mount -t cgroup2", func(e exam) { e.cgroups = cgroupFacts{} }},
		{"cgroups", Warning, "cgroup_enable=memory", func(e exam) {
			e.cgroups.missing, e.cgroups.disabled = []string{"memory"}, []string{"memory"}
		}},
		{"runtime", Problem, "dnf install -y runc", func(e exam) { e.programs["runc"] = exec.ErrNotFound }},
		{"directory", Problem, "overlayfs", func(e exam) { e.fileSystem = "overlayfs" }},
		{"servers", Problem, "does not answer", func(e exam) { e.servers[0].dialErr = errors.New("timeout") }},
		{"servers", Problem, "has a new address", func(e exam) { e.servers[0].dialErr = errors.New("no route") }},
		{"clock", Problem, `date -s "@$(($(date +%s) -90))"`, func(e exam) { e.servers[0].clockOffset = -90 * time.Second }},
		{"clock", Problem, "timedatectl set-ntp true", func(e exam) {
			e.servers[0].clockOffset, e.programs["timedatectl"] = time.Hour, nil
		}},
		{"clock", OK, "within 5s. The measurement may be off by 8s", func(e exam) { e.servers[0].clockOffset, e.servers[0].clockPrecision = 8*time.Second, 4*time.Second }},
		{"clock", Unchecked, "refused", func(e exam) { e.servers[0].apiErr = errors.New("refused") }},
		{"mtu", Unchecked, "no ping", func(e exam) { e.servers[0].mtuErr = errors.New("it answers no ping") }},
		{"mtu", Problem, "PodNetwork.MTU=1500", func(e exam) { e.network.MTU = 9000 }},
	} {
		e := newHealthyExam(t)
		c.spoil(e)

		findings := e.findAll()
		isWanted := func(f Finding) bool {
			text := f.Text + f.Advice + strings.Join(f.Commands, "\n")
			for _, change := range f.Changes {
				text += change.Field + "=" + change.Value
			}
			return f.Check == c.check && f.Severity == c.severity && strings.Contains(text, c.want)
		}

		if !slices.ContainsFunc(findings, isWanted) {
			t.Errorf("%s lacks the %v %q: %+v", c.check, c.severity, c.want, findings)
		}
	}
}

func TestClockOfAServerIsRead(t *testing.T) {
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Date", time.Now().Add(time.Hour).UTC().Format(http.TimeFormat))
	}))
	defer api.Close()

	s := server{addr: netip.MustParseAddrPort(api.Listener.Addr().String())}
	named, err := s.askAPI(t.Context(), s.addr.Port())
	if err != nil || !slices.Contains(named, s.addr.Addr()) || (s.clockOffset-time.Hour).Abs() > s.clockPrecision {
		t.Errorf("the offset is %v, within %v; the addresses are %v; %v", s.clockOffset, s.clockPrecision, named, err)
	}
}

func TestBadConfigIsRefused(t *testing.T) {
	for want, cfg := range map[string]Config{
		"Listen":            {Node: cluster.Config{Listen: "nowhere"}},
		"Join[0]":           {Node: cluster.Config{Join: []string{"a:b"}}},
		"PodNetwork.MTU":    {Node: cluster.Config{PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces, MTU: 1}}},
		"Ports[0].Protocol": {Ports: []Port{{Listen: ":1", Protocol: "SCTP", Purpose: "a"}}},
	} {
		_, err := Check(t.Context(), cfg)
		if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Path != want {
			t.Errorf("%s: %v", want, err)
		}
	}
}
