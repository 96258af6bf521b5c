package orchestrator_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAWorkerTakesItsSettingsFromItsServers(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")

	// The default range would hide this network, and the cluster's does not.
	machines[1].succeeds("ip route add 10.244.0.0/16 via 10.0.0.254", "")
	openRunbook(t, "configuration.md", "Configure workers", machines...).follow()
}

func TestAWorkerTakesTheTunnelAndTheMTUThatItCanUse(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1", "w2", "w3")
	server, bare, withVXLAN, withWireGuard := machines[0], machines[1], machines[2], machines[3]
	server.succeeds("echo 'network: {mtu: 1450, wireguard: {enabled: true}}' >own.yaml", "")
	server.start("orchestrator up -config own.yaml")
	join := "ORCHESTRATOR_TOKEN=" + server.succeeds("orchestrator token worker", "") + " orchestrator join"

	bare.succeeds("ip link set eth0 mtu 1400", "")
	bare.start(join + " 10.0.0.1")
	bare.awaits("ip link show cpnode-tun", "mtu 1320")
	server.awaits("ip route", "dev cpnode-tun")

	withVXLAN.succeeds("echo 'network: {vxlan: Always}' >own.yaml", "")
	withVXLAN.start(join + " -config own.yaml 10.0.0.1")
	server.awaits("orchestrator status | grep ^w2", "its servers send the packets of pods through wireguard")

	withWireGuard.succeeds("echo 'network: {wireguard: {enabled: true}}' >own.yaml", "")
	withWireGuard.start(join + " -config own.yaml 10.0.0.1")

	server.stop()
	server.succeeds("echo 'network: {vxlan: Always}' >own.yaml", "")
	server.start("orchestrator up -config own.yaml")
	bare.awaits("ip route", "dev cpnode-vx")
	server.awaits("orchestrator status | grep ^w2 | grep -v wireguard", "Up")

	withWireGuard.awaits("cat /var/lib/orchestrator/worker/settings.json", "Always")
	withWireGuard.stop()
	withWireGuard.start("orchestrator up -config own.yaml")
	withWireGuard.succeeds("ip link show cpnode-tun", "")
	withWireGuard.fails("ip link show cpnode-vx", "")
}

func TestAWorkerRefusesRangesOfItsServersThatHideANetwork(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	server.succeeds("echo 'network: {pods: [10.200.0.0/16]}' >own.yaml", "")
	server.start("orchestrator up -config own.yaml")

	token := server.succeeds("orchestrator token worker", "")
	worker.succeeds("ip route add 10.200.0.0/16 via 10.0.0.254", "")
	worker.fails("ORCHESTRATOR_TOKEN="+token+" orchestrator join 10.0.0.1",
		"network.pods: has 10.200.0.0/16, which overlaps")
	worker.fails("orchestrator up", "network.allowOverlap")
}

func TestAJoiningServerRefusesRangesOfTheClusterThatHideANetwork(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2")
	first, second := machines[0], machines[1]
	for _, m := range machines {
		m.succeeds("echo 'network: {pods: [10.200.0.0/16]}' >own.yaml", "")
	}

	first.start("orchestrator up -config own.yaml")
	join := "ORCHESTRATOR_TOKEN=" + first.succeeds("orchestrator token server", "") + " orchestrator join 10.0.0.1"
	second.succeeds("ip route add 10.200.0.0/16 via 10.0.0.254", "")
	second.fails(join, "network.pods: is [10.244.0.0/16]")
	second.fails(join+" -config own.yaml", "network.pods: has 10.200.0.0/16, which overlaps")

	second.succeeds("ip route del 10.200.0.0/16 via 10.0.0.254", "")
	second.start(join + " -config own.yaml")
}

func TestAWorkerWarnsOfRangesThatHaveGrownOverANetwork(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	worker.succeeds("ip route add 10.97.0.0/16 via 10.0.0.254", "")
	formCluster(server, worker)

	server.stop()
	server.succeeds("echo 'network: {services: [10.96.0.0/15]}' >own.yaml", "")
	server.start("orchestrator up -config own.yaml")
	worker.awaits("cat "+worker.Log, "network.services: has 10.96.0.0/15, which overlaps")
	worker.awaits("orchestrator status", "is connected to s1")
	server.fails("grep overlaps "+server.Log, "")
}

func TestAWorkerTakesMasqueradeAndExternalIPsUnlessItHasItsOwn(t *testing.T) {
	skipUnlessLong(t)

	machines := bootForRunbook(t, "s1", "w1", "w2")
	server, bare, own := machines[0], machines[1], machines[2]
	server.succeeds("echo 'network: {masquerade: false, externalIPs: [192.0.2.0/28]}' >own.yaml", "")
	server.start("orchestrator up -config own.yaml")
	server.postJSON(server.succeeds("orchestrator token login", ""), "services", `{"apiVersion": "v1", "kind": "Service",
		"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]}}`)

	join := "ORCHESTRATOR_TOKEN=" + server.succeeds("orchestrator token worker", "") + " orchestrator join 10.0.0.1"
	bare.start(join)
	own.succeeds("echo 'network: {masquerade: true, externalIPs: []}' >own.yaml", "")
	own.start(join + " -config own.yaml")

	const podRules = "nft list table inet clusterparts-pods"
	bare.awaits("nft list ruleset", "192.0.2.1")
	bare.succeeds(podRules+" >rules && ! grep masquerade rules", "")
	own.awaits(podRules, "masquerade")
	own.succeeds("nft list ruleset >rules && ! grep -F 192.0.2.1 rules", "")
}

func TestNodesFollowANewAddress(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3", "w1")
	formCluster(machines[0], machines[1:]...)
	openRunbook(t, runbooksPage, "Change an IP address", machines...).follow()
}

func TestAWorkerIsToldWhereItsOnlyServerHasMoved(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	formCluster(machines[0], machines[1:]...)
	openRunbook(t, runbooksPage, "Point a node at new server addresses", machines...).follow()
}

func TestANodeKeepsItsNameUnderANewHostName(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootForRunbook(t, "s1", "w1")
	server := machines[0]
	formCluster(server, machines[1:]...)
	openRunbook(t, runbooksPage, "Change a host name", machines...).follow()

	server.stop()
	server.succeeds("hostname other", "")
	server.start("orchestrator up") // it waits for the words "s1 is ready"
}

// addNATInterface gives a machine the default route and the address that all of Vagrant's machines have.
func (m *machine) addNATInterface() {
	m.succeeds(`ip link add nat0 type veth peer name nat1; ip link set nat1 up; ip link set nat0 up
		ip address add 10.0.2.15/24 dev nat0; ip route replace default via 10.0.2.2`, "")
}

func TestTheWrongOfTwoInterfacesIsNamed(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	server.addNATInterface()
	worker.addNATInterface()

	formCluster(server, worker)
	server.awaits("cat "+server.Log, "set advertise to that address")
	worker.awaits("cat "+worker.Log,
		"advertises 10.0.2.15:7000, which does not lead to it from here; set advertise to 10.0.0.1")
	openRunbook(t, runbooksPage, "Choose between network interfaces", machines...).follow()
}

func TestTheFirstServerMovesToTheInterfaceOfTheSecond(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2")
	for _, m := range machines {
		m.addNATInterface()
	}

	formCluster(machines[0], machines[1])
	machines[1].awaits("orchestrator status | tr -s ' '", "s1 server Up 10.0.0.1")
}

func TestAFailedDiskShowsAndClears(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	formCluster(server, worker)

	// A mount with open files cannot be made read-only, but a second one can be put over it.
	worker.succeeds("mount --bind -o ro /var/lib /var/lib", "")
	runbook := openRunbook(t, runbooksPage, "A disk has failed", machines...)
	runbook.followBlock()
	server.awaits("kubectl --kubeconfig "+server.Kubeconfig()+" get node w1", "NotReady")
	runbook.follow()
}
