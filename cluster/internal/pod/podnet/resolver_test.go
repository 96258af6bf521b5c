package podnet

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// networkWithResolvers has a node's resolver at 10.0.0.1, on a machine whose files have these texts.
func networkWithResolvers(t *testing.T, pods state.PodNetwork, machine ...string) *Network {
	n := &Network{
		cfg:       Config{PodNetwork: pods, Origin: "c.", Forwards: true},
		resolvers: []netip.Addr{netip.MustParseAddr("10.0.0.1")},
	}

	for _, text := range machine {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		n.cfg.MachineResolvConfs = append(n.cfg.MachineResolvConfs, path)
	}

	return n
}

func resolvConfOf(n *Network, hostNetwork bool, own workload.Resolver) string {
	text := n.DNSOf(&workload.Pod{Namespace: "a", HostNetwork: hostNetwork, Resolver: own}).ResolvConf()
	return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "; ")
}

var inNamespaces = state.PodNetwork{Mode: state.Namespaces}

func TestAPodsOwnResolver(t *testing.T) {
	n := networkWithResolvers(t, inNamespaces)
	own := workload.Resolver{
		Servers: []string{"10.0.0.2"},
		Search:  []string{"own"},
		Options: []string{"rotate", "ndots:2"},
	}

	for only, want := range map[bool]string{
		false: "nameserver 10.0.0.1\nnameserver 10.0.0.2\nsearch a.svc.c svc.c c own\noptions rotate ndots:2\n",
		true:  "nameserver 10.0.0.2\nsearch own\noptions rotate ndots:2\n",
	} {
		own.Only = only
		if got := string(n.DNSOf(&workload.Pod{Namespace: "a", Resolver: own}).ResolvConf()); got != want {
			t.Errorf("only %v:\n%s", only, got)
		}
	}
}

func TestEachDNSPolicy(t *testing.T) {
	const (
		file = "# generated\nsearch old\nnameserver 192.0.2.1 # first\nnameserver x\nsearch corp. .\noptions edns0 ndots:1\n"

		cluster     = "nameserver 10.0.0.1; search a.svc.c svc.c c corp; options ndots:5"
		machine     = "nameserver 192.0.2.1; search corp; options edns0 ndots:1"
		machinePlus = "nameserver 192.0.2.1; search corp own; options edns0 ndots:2"
		machinesOwn = "" // the runner passes the file on
	)

	type resolver = workload.Resolver
	search, options := []string{"corp", "own"}, []string{"ndots:2"}
	loopback := state.PodNetwork{Mode: state.Loopback}
	loopbackWithDNS := state.PodNetwork{Mode: state.Loopback, DNS: true}

	for name, c := range map[string]struct {
		pods        state.PodNetwork
		hostNetwork bool
		own         resolver
		want        string
	}{
		"ClusterFirst":                  {inNamespaces, false, resolver{}, cluster},
		"ClusterFirst, host":            {inNamespaces, true, resolver{}, machinesOwn},
		"ClusterFirst, host, dnsConfig": {inNamespaces, true, resolver{Search: search, Options: options}, machinePlus},
		"ClusterFirstWithHostNet":       {inNamespaces, false, resolver{Cluster: true}, cluster},
		"ClusterFirstWithHostNet, host": {inNamespaces, true, resolver{Cluster: true}, cluster},
		"Default":                       {inNamespaces, false, resolver{Machine: true}, machine},
		"Default, host":                 {inNamespaces, true, resolver{Machine: true}, machinesOwn},
		"Default, dnsConfig":            {inNamespaces, false, resolver{Machine: true, Search: search, Options: options}, machinePlus},
		"None, host":                    {inNamespaces, true, resolver{Only: true, Servers: []string{"::2"}}, "nameserver ::2"},
		"loopback without DNS":          {loopback, false, resolver{Search: search}, machinesOwn},
		"loopback, ClusterFirst":        {loopbackWithDNS, false, resolver{}, cluster},
		"loopback, Default":             {loopbackWithDNS, false, resolver{Machine: true}, machinesOwn},
		"loopback, WithHostNet, host":   {loopbackWithDNS, true, resolver{Cluster: true}, cluster},
		"three distinct servers, at most": {
			inNamespaces, false, resolver{Servers: []string{"10.0.0.1", "::2", "::3", "::4"}},
			strings.Replace(cluster, "; ", "; nameserver ::2; nameserver ::3; ", 1),
		},
	} {
		if got := resolvConfOf(networkWithResolvers(t, c.pods, file), c.hostNetwork, c.own); got != c.want {
			t.Errorf("%s: %q; want %q", name, got, c.want)
		}
	}
}

func TestAPodWithANamespaceGetsNoServerOnLoopback(t *testing.T) {
	const stub = "nameserver 127.0.0.53\nnameserver fe80::1%eth0\nsearch corp\n"
	for upstreams, want := range map[string]string{
		"nameserver 192.0.2.1\n": "nameserver 192.0.2.1; search corp",
		"":                       "nameserver 10.0.0.1; search corp",
	} {
		n := networkWithResolvers(t, inNamespaces, stub, upstreams)
		if got := resolvConfOf(n, false, workload.Resolver{Machine: true}); got != want {
			t.Errorf("with the upstreams %q: %q; want %q", upstreams, got, want)
		}

		got := resolvConfOf(n, true, workload.Resolver{Search: []string{"own"}})
		if !strings.HasPrefix(got, "nameserver 127.0.0.53; ") {
			t.Errorf("a pod in the machine's network has %q", got)
		}
	}
}

func TestAPodSearchesNoDomainThatItsResolverRefuses(t *testing.T) {
	n := networkWithResolvers(t, inNamespaces, "nameserver 192.0.2.1\nsearch corp\n")
	n.cfg.Forwards = false

	const want = "nameserver 10.0.0.1; search a.svc.c svc.c c; options ndots:5"
	if got := resolvConfOf(n, false, workload.Resolver{}); got != want {
		t.Errorf("%q; want %q", got, want)
	}
}

func TestSearchListIsBounded(t *testing.T) {
	for length, want := range map[int]int{10: 32, 250: 11} {
		own := workload.Resolver{}
		for i := range 32 {
			own.Search = append(own.Search, fmt.Sprintf("%0*d", length, i))
		}

		d := networkWithResolvers(t, inNamespaces).DNSOf(&workload.Pod{Namespace: "a", Resolver: own})
		if len(d.Search) != want || d.Search[0] != "a.svc.c" {
			t.Errorf("%d domains of %d bytes; want %d, the cluster's first", len(d.Search), length, want)
		}
	}
}
