package nodegate

import (
	"context"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
)

func TestWorkerGetsNoHostOfTheAPI(t *testing.T) {
	g := &Gate{
		APIHosts:    func(context.Context) []string { return []string{"API.example.com", "kubernetes", "2001:DB8::1"} },
		ServerHosts: func(context.Context) ([]string, error) { return []string{"s2", "10.0.0.2"}, nil },
	}

	for _, c := range []struct {
		name, addr string
		isWorker   bool
		want       []string
	}{
		{"w1", "10.0.0.9", true, []string{"w1", "10.0.0.9"}},
		{"w1", "10.0.0.2", true, []string{"w1"}},
		{"w1", "2001:db8::1", true, []string{"w1"}},
		{"kubernetes", "10.0.0.9", true, []string{"10.0.0.9"}},
		{"api.example.com", "10.0.0.9", true, []string{"10.0.0.9"}},
		{"webhook.shop.svc", "10.0.0.9", true, []string{"10.0.0.9"}},
		{"10.96.0.10", "10.0.0.9", true, []string{"10.0.0.9"}},
		{"10.0.0.9", "10.0.0.9", true, []string{"10.0.0.9"}},
		{"s2", "10.0.0.2", false, []string{"s2", "10.0.0.2"}},
	} {
		node := &state.NodeInfo{Name: c.name}
		node.Status.Worker = c.isWorker
		node.Status.Addrs = []netip.Addr{netip.MustParseAddr(c.addr)}

		if got, err := g.chooseHosts(t.Context(), node); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s at %s gets %v (%v); want %v", c.name, c.addr, got, err, c.want)
		}
	}
}
