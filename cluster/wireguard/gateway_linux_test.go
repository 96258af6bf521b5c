package wireguard

import (
	"bufio"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sitetest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// The tunnel carries a gateway's own address, and the answers to it.
func TestPoliciesTellAGatewayFromItsMachine(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, sitetest.IPv4, cluster.PodNetwork{Pods: sitetest.Both})
	w1 := s.Machine("w1", s.NAT("home"), "")
	s.Join(w1)
	web := w1.StartPod("default/web")
	s.First.Expect(web.Targets()[0], "web")

	var sources []string
	rows := table.New[state.NodeInfo](s.Server.Store, schema.Nodes) // as package ingress writes them
	s.Stored(rows.Update(s.Ctx, "s1", func(i *state.NodeInfo) error {
		i.Status.Gateway = &state.GatewayPod{Namespace: "default", Labels: clusterparts.Labels{"app": "gateway"}}
		sources = nil
		for _, addr := range i.Status.GatewayAddrs() {
			sources = append(sources, addr.String())
		}
		return nil
	}))

	web.AdmitOnly("gateway")

	for i, to := range web.Targets() {
		c, err := s.Server.DialAsGateway(s.Ctx, "tcp", to)
		s.Must(err)
		line, err := bufio.NewReader(c).ReadString('\n')
		c.Close()
		if line != fmt.Sprintln("web", sources[i]) {
			t.Errorf("the gateway gets %q from %s: %v", line, to, err)
		}

		brief, cancel := context.WithTimeout(s.Ctx, 200*time.Millisecond)
		c, err = s.First.DialContext(brief, "tcp", to)
		cancel()
		if err == nil {
			c.Close()
			t.Errorf("the gateway's machine reaches %s", to)
		}
	}

	expectNothingPlain(s)
}
