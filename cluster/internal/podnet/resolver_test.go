package podnet

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestAPodsOwnResolver(t *testing.T) {
	n := &Network{cfg: Config{Origin: "c."}, resolvers: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}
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
