package kerneltest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sitetest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// These run apart from the tests that reopen a node at once: a child that is being forked holds all ports of this
// process.
func TestWorkers(t *testing.T) {
	scale.Gate(t)

	t.Run("AcrossSubnets", testWorkersAcrossSubnets)
	t.Run("BehindNAT", testWorkerBehindNAT)
	t.Run("RebootWithoutServers", testWorkersRebootWithoutServers)
	t.Run("FirstPacket", testFirstPacketBetweenWorkers)
}

// twoWorkers returns a site with VXLAN, whose workers and pods are processes. The way to w2 is narrower than w1's link.
func twoWorkers(t *testing.T) (s *sitetest.Site, w1, w2 *sitetest.Machine) {
	t.Parallel()
	s = sitetest.New(t, sitetest.IPv4,
		cluster.PodNetwork{Pods: sitetest.Both, VXLAN: cluster.VXLAN{Mode: cluster.VXLANCrossSubnet}}, "")
	w1, w2 = s.Machine("w1", s.Router, ""), s.Machine("w2", s.Router, "")
	s.Narrow(w2.Host, 1400)
	s.Join(w1, w2)
	return s, w1, w2
}

func testWorkersAcrossSubnets(t *testing.T) {
	s, w1, w2 := twoWorkers(t)
	client, web, db := w1.StartPod("default/client"), w2.StartPod("shop/web"), w2.StartPod("bank/db")
	web.Expose()
	db.Expose()

	for i, to := range web.Targets() {
		client.Expect(to, fmt.Sprint("web ", client.Addrs[i]))
		web.Expect(client.Targets()[i], fmt.Sprint("client ", web.Addrs[i]))
		s.First.Expect(to, "web")
	}

	client.Expect("web.shop:8080", "web") // at the first attempt, though w1 has no pod of that namespace
	if client.MTU() != 1450 || web.MTU() != 1350 || s.RouterSawPods() {
		t.Errorf("the pods have the MTUs %d and %d, or a packet has missed the tunnel", client.MTU(), web.MTU())
	}

	w1.Call(sitetest.Close)
	client.Expect("web.shop:8080", "web") // the server answers for names, through the tunnel
	w1.Call(sitetest.Open, sitetest.WaitReady)
	client.Expect("web.shop:8080", "web")
	client.Expect("db.bank:8080", "db")
}

// VXLAN does not pass NAT. The worker's pods run, and the others say that they cannot reach those, and only those.
func testWorkerBehindNAT(t *testing.T) {
	s, _, _ := twoWorkers(t)
	hidden := s.Machine("w3", s.NAT("home"), "")
	s.Join(hidden)
	web, client := hidden.StartPod("default/web"), hidden.StartPod("default/client")
	web.Expose()
	client.Expect("web:8080", "web")
	web.ExpectLogsAndExec()

	for _, node := range []string{"s1", "w1"} {
		s.Eventually(func() error {
			row, err := s.Server.Nodes.Get(s.Ctx, node)
			if reason := row.Value.Status.Warnings[state.PodsUnreachable]; !strings.HasSuffix(reason, " of w3") {
				return errors.Join(err, fmt.Errorf("%s warns %q", node, reason))
			}
			return nil
		})
	}
}

func testWorkersRebootWithoutServers(t *testing.T) {
	s, w1, w2 := twoWorkers(t)
	db, web := w1.StartPod("default/db"), w1.StartPod("shop/web")
	client, other := w2.StartPod("default/client"), w2.StartPod("default/other")
	db.Expose()
	web.Expose()
	db.AdmitOnly("client")
	client.Expect("web.shop:8080", "web")
	s.Must(s.Server.Close())
	w1.Reboot()
	w2.Reboot()
	client.Reaches(db)
	other.Reaches(web)
	other.Misses(db)
	client.Await("db:8080", "db")
	client.Await("web.shop:8080", "web")
	s.OpenServer()
	w2.Call(sitetest.WaitReady)
	w2.StartPod("default/client2").Await("db:8080", "db")
	db.ExpectLogsAndExec()
}

// Each new pod sends datagrams, which nothing repeats, to pods on a worker that loses many packets from its server.
func testFirstPacketBetweenWorkers(t *testing.T) {
	s, w1, w2 := twoWorkers(t)
	closed, open := w2.StartPod("default/closed"), w2.StartPod("default/open")
	closed.AdmitOnly("permitted")
	everywhere, err := clusterparts.NewSelector(nil)
	s.Must(err)
	s.Stored(s.Server.ClusterPolicies.Put(s.Ctx, "open", netpolicy.ClusterPolicy{
		// A worker that has not heard of a pod lets it in.
		Tier: netpolicy.Admin, Subject: netpolicy.ClusterPeer{Namespaces: everywhere, Pods: s.SelectApp("open")},
		Ingress: []netpolicy.ClusterRule{
			{
				Action: netpolicy.Deny,
				Peers:  []netpolicy.ClusterPeer{{Namespaces: everywhere, Pods: s.SelectApp("forbidden")}},
			},
		},
	}))

	s.Router.Nft(`table inet lossy { chain c { type filter hook forward priority 0; oifname "w2" tcp sport 7000 tcp flags & psh != 0 numgen inc mod 2 0 drop; }; }`)
	var want []string
	for i := range 2 {
		w1.StartPod(fmt.Sprint("default/forbidden", i), closed, open)
		p := w1.StartPod(fmt.Sprint("default/permitted", i), closed, open)
		want = append(want, p.Name, p.Name)
	}

	for _, p := range []*sitetest.Pod{open, closed} {
		s.Eventually(func() error {
			if got := p.Greetings(); strings.Contains(fmt.Sprint(got), "forbidden") {
				t.Fatalf("%s has datagrams from %q", p.Name, got)
			} else if !slices.Equal(got, want) {
				return fmt.Errorf("%s has datagrams from %q, want %q", p.Name, got, want)
			}
			return nil
		})
	}
}
