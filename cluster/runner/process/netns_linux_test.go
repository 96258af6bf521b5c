package process_test

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// The node's machine is a namespace without a way out.
func TestProcessRunsInThePodsNamespace(t *testing.T) {
	t.Parallel()
	machinesResolvConf, err := os.ReadFile("/etc/resolv.conf")
	if err != nil || netns.Permitted() != nil {
		t.Skip("it needs /etc/resolv.conf and the right to make namespaces")
	}

	h, machine := newRealTime(t), must(netns.New())(t)
	defer machine.Close()

	check(t, machine.AddAddr("lo", netip.MustParsePrefix("192.0.2.1/32")))
	h.n = must(cluster.Open(cluster.Config{
		Name: "n1", Dir: t.TempDir(), Listen: "192.0.2.1:7000", Network: machine, Run: cluster.Processes{}.Run,
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces, NetNS: machine.Path()},
		Tune:       func(p *cluster.Parts) { p.Forward = nil },
	}))(t)
	defer h.n.Close()
	defer h.removeAllPods()

	check(t, h.n.WaitRevision(h.limited(), must(h.n.Services.Put(h.limited(), "default/web", webService()))(t)))
	vip := must(h.n.Services.Get(h.limited(), "default/web"))(t).Value.VIPs[0]

	p := shellPod(`readlink /proc/self/ns/net >net; grep ^search /etc/resolv.conf; getent ahostsv4 web | head -n1; touch done; exec sleep 600`)
	p.Readiness = &workload.Probe{
		Command: shellPod(`[ -e done ] && [ $(readlink /proc/self/ns/net) = $(cat net) ] && cp net $SHARED`).Command,
	}
	h.putPod("client", p)
	h.awaitReady("client")
	log, own := h.readLog("client"), h.sharedLines("net")[0]

	want := fmt.Sprint("search default.svc.cluster.local svc.cluster.local cluster.local\n", vip, " ")
	if !strings.HasPrefix(log, want) {
		t.Errorf("its log is %q, want %q", log, want)
	}
	if own == fmt.Sprintf("net:[%d]", machine.ID()) || own == must(os.Readlink("/proc/self/ns/net"))(t) {
		t.Errorf("it runs in %s, which is not its own", own)
	}

	if now := must(os.ReadFile("/etc/resolv.conf"))(t); string(now) != string(machinesResolvConf) {
		t.Errorf("the machine's resolv.conf has become %q", now)
	}
}
