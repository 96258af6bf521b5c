package orchestrator_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestDoctorNamesTheServerThatDiffers(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "s2")
	first, second := machines[0], machines[1]
	first.useOwnSettings("network: {wireguard: {enabled: true}, mtu: 1400}")
	first.start("orchestrator up")
	second.fails("orchestrator doctor 10.0.0.1", "is WireGuard, and this node's is none")

	second.join(first, "server")
	second.fails("orchestrator doctor", "network.wireguard.enabled is false on s2, and true on s1.")
	second.await("orchestrator doctor | grep 'network.mtu is'", "unset on s2, and 1400 on s1.")
	second.await("orchestrator doctor | grep 's2 reports PodsUnreachable'", "problem")
}

func TestDoctorFailsIfTheNodeCannotBeAsked(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	m.start("orchestrator up")
	m.await("orchestrator doctor", "a is ready, and has no warning")
	m.fails("rm /var/lib/orchestrator/control/socket; orchestrator doctor", "cannot be asked")

	m.stop()
	m.succeeds("orchestrator doctor", "No node is running")

	m.fails("echo 'name: b' >other.yaml; orchestrator up -config other.yaml", "has joined as")
	m.fails("orchestrator doctor", "has joined as")

	m.start("orchestrator up")
	m.fails("orchestrator up", "") // which is no failure of the node that runs
	m.stop()
	m.succeeds("orchestrator doctor", "No node is running")
}

func TestDoctorFindsAPortThatIsClosedToOneServer(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "iptables")
	machines := bootMachines(t, "s1", "s2", "s3")
	s1, s2, s3 := machines[0], machines[1], machines[2]
	formCluster(s1, s2, s3)
	s1.awaits("orchestrator status", "1 server may fail.")

	s3.succeeds("iptables -I INPUT -s 10.0.0.2 -p tcp --dport 7000 -j DROP", "")
	s3.fails("orchestrator doctor", "iptables blocks 7000/tcp")
	s1.awaits("orchestrator status", "The port of s3 is 7000/tcp, at 10.0.0.3.")
	s2.fails("orchestrator doctor", "The server 10.0.0.3:7000 does not answer")
	s2.await("orchestrator doctor | grep -A1 's2 reports PodsUnreachable'", "Mend any problem above first")
}

// startDualStack returns a server and a worker whose machines have only IPv4.
func startDualStack(t *testing.T) (server, worker *machine) {
	machines := bootMachines(t, "s1", "w1")
	server, worker = machines[0], machines[1]
	server.useOwnSettings(`network: {pods: [10.244.0.0/16, "fd00:244::/104"]}`)
	server.start("orchestrator up")
	worker.join(server, "worker")
	return server, worker
}

func TestRunbookMachinesThatHaveOnlyIPv4(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	server, worker := startDualStack(t)
	worker.fails("orchestrator doctor", "The machines need IPv6 addresses, or a tunnel")

	openRunbook(t, "configuration.md", "Machines that have only IPv4", server).follow()
	worker.await("ip -6 route | grep fd00:244:.*cpnode-vx", "")
	worker.await("orchestrator doctor", "")
}

func TestRunbookTakeARangeBack(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	need.Programs(t, "kubectl")
	server, worker := startDualStack(t)
	server.runWebPod("w1")

	server.stop()
	server.fails("echo '{}' >other.yaml; orchestrator up -config other.yaml", "default/web (fd00:244:")
	server.fails("orchestrator doctor", "default/web (fd00:244:")
	server.start("orchestrator up")

	openRunbook(t, "configuration.md", "Remove a range", server, worker).follow()
	server.runWebPod("w1")

	// netpolicy remembers in owners6 that an address had a pod. No rule reads that map.
	const listRules = "nft list ruleset | sed '/map owners6 {/,/^\t}/d'"
	for _, m := range []*machine{server, worker} {
		m.await("! { ip address; ip -6 route; "+listRules+"; } | grep fd00:", "")
		m.await("orchestrator doctor", "")
	}
}

func (m *machine) runWebPod(node string) {
	m.t.Helper()
	m.pushBusybox()
	token := m.succeeds("orchestrator token login", "")
	m.postJSON(token, "pods", webPod(node, "", `"terminationGracePeriodSeconds": 1,`))
	m.await(curlAPI(token, "/api/v1/namespaces/default/pods/web")+" | grep Running", "")
}
