package orchestrator_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// With these settings w1 has a gateway, and no machine is too slow for the holders.
const gatewayOnW1 = "gateway: {workers: kubernetes.io/hostname=w1, holdPorts: 1h}\n"

func (m *machine) dialOwnPort(port string) (net.Conn, error) {
	return m.Net.DialContext(m.ctx, "tcp", "127.0.0.1:"+port)
}

// awaitClosedPort waits, since a process that is being forked has its parent's sockets for a moment. The holders of
// these tests would last for an hour.
func (m *machine) awaitClosedPort(port string) {
	m.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		c, err := m.dialOwnPort(port)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return
		}
		if err == nil {
			c.Close()
		}

		if time.Now().After(deadline) {
			m.t.Fatalf("port %s of %s is not closed: %v", port, m.Name, err)
		}
	}
}

func TestGatewayPortsSurviveARestartAndGoWithTheNode(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootProgram(t, "orchestrator", "gateway: {holdPorts: 1h}", "a")[0]
	m.start("orchestrator up")
	m.stop()

	waiting, err := m.dialOwnPort("80")
	m.check(err)
	defer waiting.Close()
	io.WriteString(waiting, "GET / HTTP/1.0\r\n\r\n")

	writeText(t, filepath.Join(m.Home, "moved.yaml"), "gateway: {holdPorts: 1h, https: ':8443'}")
	m.start("orchestrator up -config moved.yaml")

	response, err := http.ReadResponse(bufio.NewReader(waiting), nil)
	m.check(err)
	defer response.Body.Close()

	if response.StatusCode != http.StatusNotFound {
		t.Error("the connection that has waited gets", response.Status)
	}
	m.awaitClosedPort("443")

	m.succeeds("orchestrator leave", "has left")
	m.check(m.node.Wait())
	m.awaitClosedPort("80")
	m.awaitClosedPort("8443")
}

func TestARestartFailsNoRequest(t *testing.T) {
	skipUnlessLong(t)
	machines := bootProgram(t, "orchestrator", gatewayOnW1, "s1", "w1", "client")
	s1, w1, client := machines[0], machines[1], machines[2]
	formCluster(s1, w1)
	s1.openShop("w1")

	for _, m := range []*machine{s1, w1} {
		load := startShopLoad(client, m)
		for range 5 {
			m.stop()
			m.start("orchestrator up -existing")
			load.awaitAnswers()
		}
		load.expectFailures("five restarts of "+m.Name, 0)

		// Each client may lose the connection that it has, and one that the dying program still accepts.
		m.check(m.node.Signal(syscall.SIGKILL))
		_ = m.node.Wait()
		m.start("orchestrator up -existing")
		load.awaitAnswers()
		load.expectFailures("kill -9 of "+m.Name, 2*len(shopClients))
		load.cancel()
	}
}

// userSystemdScript runs the program's unit under a user's systemd, which unlike the system's leaves the kernel's
// settings alone. Only the unit of the pods is left out, since that needs the system's.
const userSystemdScript = `mkdir -p /run/systemd/system /run/user/0 units/orchestrator.service.d
for name in basic default shutdown; do printf '[Unit]\nDefaultDependencies=no\n' >units/$name.target; done
orchestrator unit | sed "s,/usr/local/bin/orchestrator,$(command -v orchestrator)," >units/orchestrator.service
cat >units/orchestrator.service.d/test.conf <<END
[Service]
ExecStartPre=
StateDirectory=
StandardOutput=append:$HOME.log
END
export SYSTEMD_UNIT_PATH=$HOME/units SYSTEMD_GENERATOR_PATH=/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none
exec /usr/lib/systemd/systemd --user --log-target=console --log-level=warning >>$HOME.log 2>&1`

func TestARestartUnderSystemdFailsNoRequest(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "/usr/lib/systemd/systemd")

	machines := bootProgram(t, "orchestrator", gatewayOnW1, "s1", "client")
	s1, client := machines[0], machines[1]
	s1.start("orchestrator up")
	s1.openShop("s1")
	load := startShopLoad(client, s1)

	s1.Env = append(s1.Env, "XDG_RUNTIME_DIR=/run/user/0")
	_, err := s1.Start(s1.ctx, nil, nil, "sh", "-ec", userSystemdScript)
	s1.check(err)
	s1.await("systemctl --user is-active default.target", "")

	s1.stop()
	s1.succeeds("systemctl --user start orchestrator", "")
	for range 5 {
		load.awaitAnswers()
		s1.succeeds("systemctl --user restart orchestrator", "")
	}
	load.awaitAnswers()
	load.expectFailures("five restarts by systemd", 0)

	s1.succeeds("kill -9 $(systemctl --user show --value -p MainPID orchestrator)", "")
	load.awaitAnswers()
	load.expectFailures("kill -9 under systemd", 2*len(shopClients))
}

// The pod is on another node than either gateway, so the routes between the nodes must survive too.
func TestARestartWithoutAMajorityFailsNoRequest(t *testing.T) {
	skipUnlessLong(t)
	machines := bootProgram(t, "orchestrator", gatewayOnW1+"failover: 15s", "s1", "s2", "w1", "w2", "client")
	s1, s2, w1, w2, client := machines[0], machines[1], machines[2], machines[3], machines[4]
	formCluster(s1, s2, w1, w2)
	s1.openShop("w2")

	loads := map[*machine]*shopLoad{s1: startShopLoad(client, s1), w1: startShopLoad(client, w1)}
	s2.check(s2.CutPower())

	for m, load := range loads {
		m.stop()
		m.startUnit()
		load.awaitAnswers()
		m.succeeds("! grep -q 'PRIVATE KEY\\|tls.key' /var/lib/orchestrator/ingress/routes", "")
	}

	for m, load := range loads {
		load.awaitAnswers()
		load.expectFailures("a restart of "+m.Name+" without a majority", 0)
	}
}

func TestARestartFailsNoRequestAtTheGatewaysAddress(t *testing.T) {
	skipUnlessLong(t)
	const address = "10.0.0.240"
	const settings = "network: {loadBalancers: [" + address + "/32]}\n" +
		"gateway: {holdPorts: 1h, service: default/gateways}"

	machines := bootProgram(t, "orchestrator", settings, "s1", "client")
	s1, client := machines[0], machines[1]
	s1.start("orchestrator up")
	s1.openShop("s1")
	s1.postJSON(s1.succeeds("orchestrator token login", ""), "services", `{"apiVersion": "v1", "kind": "Service",
		"metadata": {"name": "gateways"},
		"spec": {"type": "LoadBalancer", "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}]}}`)

	load := startShopLoadAt(client, address)
	for range 3 {
		s1.stop()
		s1.start("orchestrator up -existing")
		load.awaitAnswers()
	}
	load.expectFailures("three restarts of the only gateway", 0)
}

// The address is on the server until its power is cut.
func TestAWorkerAnswersALoadBalancersAddressWithoutServers(t *testing.T) {
	skipUnlessLong(t)
	const settings = "failover: 15s\nnetwork: {loadBalancers: [10.0.0.240/32]}\n" +
		"gateway: {loadBalancerWorkers: kubernetes.io/hostname=w1}"

	machines := bootProgram(t, "orchestrator", settings, "s1", "w1", "client")
	s1, w1, client := machines[0], machines[1], machines[2]
	formCluster(s1, w1)
	s1.openShop("w1")
	s1.postJSON(s1.succeeds("orchestrator token login", ""), "services", `{"apiVersion": "v1", "kind": "Service",
		"metadata": {"name": "public"},
		"spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 8000, "targetPort": 8080}]}}`)

	const askAnew = "ip neigh flush all; curl -qfsm 2 http://10.0.0.240:8000/"
	client.await(askAnew, "")
	w1.await("test -e /var/lib/orchestrator/loadbalancer/addresses", "")

	s1.check(s1.CutPower())
	client.await(askAnew, "")

	w1.stop()
	client.fails(askAnew, "")
	w1.startUnit()
	client.await(askAnew, "")
}

func TestRunbookRunGatewaysOnWorkers(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "kubectl")

	sections := readSections(workloadsPage)
	const gateways, addresses = "Run gateways on workers", "Announce load balancer addresses"
	machines := bootMachines(t, "s1", "w1", "laptop")
	s1, w1 := machines[0], machines[1]

	// Only the server has settings.
	writeText(t, filepath.Join(s1.Home, "s1.yaml"), firstBlock(sections[gateways], "yaml"))
	s1.start("orchestrator up -config s1.yaml")
	w1.join(s1, "worker")
	s1.Env = append(s1.Env, "KUBECONFIG="+s1.Kubeconfig())

	s1.openShop("s1")
	w1.awaitClosedPort("80")
	openRunbook(t, workloadsPage, gateways, machines...).follow()

	s1.stop()
	writeText(t, filepath.Join(s1.Home, "s1.yaml"), firstBlock(sections[addresses], "yaml"))
	s1.start("orchestrator up -config s1.yaml")
	openRunbook(t, workloadsPage, addresses, machines...).follow()

	openRunbook(t, workloadsPage, "Remove the gateway from a worker", machines...).follow()
	w1.await("test ! -e /var/lib/orchestrator/ingress/routes", "")
}

func TestRunbookFreeThePortsAtOnce(t *testing.T) {
	skipUnlessLong(t)
	s1 := bootProgram(t, "orchestrator", "gateway: {holdPorts: 1h}", "s1")[0]
	s1.start("orchestrator up")

	openRunbook(t, workloadsPage, "Release the gateway ports", s1).follow()
}

// The CA has a certificate of its own, takes only bound accounts, and believes each challenge.
func TestACMESettingsReachTheCA(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "pebble")

	const macKey = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
	m := bootProgram(t, "orchestrator", `gateway: {acme: {directory: "https://127.0.0.1:14000/dir", ca: ca.pem,
  email: ops@example.com, keyID: ops, macKey: `+macKey+`, issuers: [production]}}`, "a")[0]

	certificate, key := testCertificate()
	writeText(t, filepath.Join(m.Home, "ca.pem"), string(certificate))
	writeText(t, filepath.Join(m.Home, "key.pem"), string(key))
	writeText(t, filepath.Join(m.Home, "pebble.json"), string(must(json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress":                  "127.0.0.1:14000",
		"certificate":                    "ca.pem",
		"privateKey":                     "key.pem",
		"externalAccountBindingRequired": true,
		"externalAccountMACKeys":         map[string]string{"ops": macKey},
	}}))))

	_, err := m.Start(m.ctx, nil, nil,
		"PEBBLE_VA_NOSLEEP=1", "PEBBLE_VA_ALWAYS_VALID=1", "PEBBLE_WFE_NONCEREJECT=0", "pebble", "-config",
		"pebble.json")
	m.check(err)
	m.await("curl -qfsk https://127.0.0.1:14000/dir", "newOrder")

	m.start("orchestrator up")
	m.postIngress(m.succeeds("orchestrator token login", ""), `"cert-manager.io/cluster-issuer": "production"`)
	m.awaits(fmt.Sprintf("curl -qkv --resolve %s:443:127.0.0.1 https://%[1]s/", shopHost), "Pebble Intermediate CA")
}
