package orchestrator_test

import (
	"flag"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var firewallPackages = flag.String("firewalls", "",
	"a `directory` into which Debian's packages of ufw and firewalld are unpacked, to test those too")

// useOwnSettings gives the machine a settings file that no other machine reads.
func (m *machine) useOwnSettings(text string) {
	file := filepath.Join(m.Home, "settings.yaml")
	writeText(m.t, file, text)
	m.Env = append(m.Env, "ORCHESTRATOR_CONFIG="+file)
}

// mend runs the commands that doctor prints for the problems and warnings of one check, and then expects the check to
// pass. The output must have want.
func (m *machine) mend(arguments, check, want string) {
	m.t.Helper()
	finding := regexp.MustCompile(`(?m)^(?:problem|warning) +` + check + ` .*\n((?:    .*\n)*)`)
	said, _ := m.Run(m.ctx, nil, "orchestrator doctor "+arguments)
	m.t.Logf("%s# orchestrator doctor\n%s", m.Name, said)

	found := finding.FindAllStringSubmatch(said+"\n", -1)
	if len(found) == 0 || !strings.Contains(said, want) {
		m.t.Fatalf("the check %s has not found %q", check, want)
	}

	for _, commands := range found {
		expectOperatorsWords(m.t, regexp.MustCompile(`--\S+`).ReplaceAllString(commands[0], ""), "")
		for line := range strings.Lines(commands[1]) {
			m.typeCommandOrFail(strings.TrimSpace(line))
		}
	}

	m.await("orchestrator doctor "+arguments+" 2>&1 | grep -E '^ok +"+check+"'", "")
}

func (m *machine) typeCommandOrFail(command string) {
	m.t.Helper()
	_, err := m.typeCommand(command, false)
	m.check(err)
}

// A firewall is a script that shuts a machine, as the firewall's defaults do.
type firewall struct {
	name, script string
	tools        []string
}

var firewalls = []firewall{
	{"iptables, as Docker has set it up,", `
		iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN
		iptables -P FORWARD DROP; iptables -A FORWARD -j DOCKER-USER
		iptables -A FORWARD -i docker0 ! -o docker0 -j ACCEPT`, []string{"iptables", "nft"}},
	{"The table inet wall of nftables", `nft 'table inet wall {
		chain input { type filter hook input priority 0; policy drop; ct state established,related accept; iif lo accept; }
		chain forward { type filter hook forward priority 0; policy drop; ct state established,related accept; }
	}'`, []string{"nft"}},
	{"iptables-legacy", `
		for chain in INPUT FORWARD OUTPUT; do
			iptables-legacy -A $chain -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
			iptables-legacy -P $chain DROP
		done
		iptables-legacy -A INPUT -i lo -j ACCEPT; iptables-legacy -A OUTPUT -o lo -j ACCEPT`, []string{"iptables-legacy", "nft"}},
	{"ufw", installPackages + `
		cp -r "$packages/lib/ufw" /usr/lib/; cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
		sed -i 's/^IPT_SYSCTL=/#&/; s/^IPT_MODULES=.*/IPT_MODULES=""/' /etc/default/ufw
		ufw logging off; ufw --force enable; ufw deny 7000`, nil},
	{"firewalld", installPackages + `
		cd /usr/share/polkit-1/actions
		ln -sf org.fedoraproject.FirewallD1.server.policy.choice org.fedoraproject.FirewallD1.policy
		mkdir /run/dbus; dbus-daemon --system --fork >/dev/null 2>&1
		firewalld --nopid --log-target console >/dev/null 2>&1
		until firewall-cmd --state; do sleep 0.5; done`, nil},
}

// installPackages lays the packages over the machine's /etc and /usr, so that all changes stay on that machine.
const installPackages = `
for dir in etc usr; do
	mkdir /run/$dir /run/$dir.work
	mount -t overlay overlay -o "lowerdir=$packages/$dir:/$dir,upperdir=/run/$dir,workdir=/run/$dir.work" /$dir
done
touch /run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf || true
mount -t tmpfs tmpfs /var/log`

func TestDoctorOpensFirewalls(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for i, wall := range firewalls {
		t.Run(wall.name, func(t *testing.T) {
			t.Parallel()
			if i > 0 {
				skipUnlessLong(t)
			}
			if wall.tools == nil && *firewallPackages == "" {
				t.Skip("it runs nightly, with -firewalls")
			}

			need.Programs(t, wall.tools...)
			testFirewall(t, wall)
		})
	}
}

func testFirewall(t *testing.T, wall firewall) {
	machines := bootMachines(t, "s1", "w1", "client")
	server, worker, client := machines[0], machines[1], machines[2]
	for _, m := range machines[:2] {
		m.Env = append(m.Env, "packages="+*firewallPackages)
		m.succeeds(wall.script, "")
	}

	server.mend("", "firewall", wall.name+" blocks")
	server.start("orchestrator up")
	worker.mend("-worker 10.0.0.1", "firewall", wall.name+" blocks")
	worker.join(server, "worker")

	server.pushBusybox()
	token := server.succeeds("orchestrator token login", "")
	server.postJSON(token, "services", `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec":
		{"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 8080, "nodePort": 30080}]}}`)

	// The pod serves only once it has resolved a name, and has reached the API on the other machine.
	const askAPI = "until busybox nc -w 2 kubernetes.default.svc.cluster.local 443 </dev/null; do busybox sleep 1; done;"
	server.postJSON(token, "pods", webPod("w1", askAPI, ""))

	client.await("curl -fsm2 http://10.0.0.2:30080", "1500")
	client.await("curl -fsm2 http://10.0.0.1:30080", "1500")
	client.succeeds("curl -sk https://10.0.0.1:6443/livez", "ok")
	client.await("curl -sm2 http://10.0.0.1", "")

	for _, m := range machines[:2] {
		m.await("orchestrator doctor", "")
		m.await("! orchestrator status | grep -e HostMisconfigured -e PodsUnreachable", "")
	}
}

func TestRunbookCheckAMachine(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	need.Programs(t, "iptables")
	machines := bootMachines(t, "s1", "w1")
	server := machines[0]

	server.succeeds("iptables -P FORWARD DROP", "")
	server.start("orchestrator up")
	openRunbook(t, "maintenance.md", "Check a machine", machines...).follow()
	openRunbook(t, "maintenance.md", "Open the firewall", machines...).follow()
}

func TestDoctorKnowsTheRangesThatAWorkerGets(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	need.Programs(t, "iptables")
	machines := bootMachines(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	server.useOwnSettings("network: {pods: [10.200.0.0/16], vxlan: Always}")
	server.start("orchestrator up")

	worker.succeeds("orchestrator doctor -worker", "have assumed the defaults")
	worker.join(server, "worker")
	worker.succeeds("iptables -P FORWARD DROP; iptables -A INPUT -p udp -j DROP", "")
	worker.fails("orchestrator doctor", "4789/udp, for VXLAN")
	worker.mend("", "firewall", "-d 10.200.0.0/16 -j ACCEPT")

	worker.useOwnSettings("{labels: {role: edge}, gateway: {workers: role=edge}}")
	worker.await("orchestrator doctor", "443/tcp")
}

func TestDoctorMendsAMachine(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	need.Programs(t, "sysctl")
	m := bootMachines(t, "a")[0]
	m.useOwnSettings("")

	before := m.describe()
	m.succeeds("orchestrator doctor", "unchecked  clock")
	m.expectAsBefore(before)

	m.succeeds("busybox httpd -p 80", "")
	m.mend("", "ports", "has port 80/tcp, which the node needs for the gateway")

	m.succeeds("ip route add 10.96.0.0/12 via 10.0.0.254", "")
	m.mend("", "routes", "network.services would hide this machine's route to 10.96.0.0/12")

	m.succeeds("sysctl -w net.ipv4.ip_forward=0; mount --bind -o ro /proc/sys /proc/sys", "")
	m.mend("", "forwarding", "/proc/sys is read-only")

	m.succeeds("sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.eth0.forwarding=0", "")
	m.mend("", "forwarding", "eth0 forwards nothing")

	m.succeeds(`for dir in $(awk '$3 ~ /^cgroup/ { print $2 }' /proc/self/mounts); do
		mount -o remount,bind,ro $dir; done`, "")
	m.mend("", "cgroups", "read-only")

	m.succeeds("ip route del default", "")
	m.mend("", "address", "no default route")

	m.fails(`echo 'containers: {runtimeClasses: {safe: no-such-runtime}}' >other.yaml
		orchestrator doctor -config other.yaml`, "no-such-runtime is not installed")

	m.start("orchestrator up")
	m.succeeds("orchestrator doctor", "ok         ports")
}

// Under Vagrant, each machine has its default route on a NAT, with the same address.
func TestDoctorFindsTheWrongInterface(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "s2")
	first, second := machines[0], machines[1]
	for _, m := range machines {
		m.useOwnSettings("")
		m.succeeds(`ip link add nat type veth peer name nat-peer; ip address add 10.0.2.15/24 dev nat
			ip link set nat up; ip link set nat-peer up; ip route replace default via 10.0.2.2`, "")
	}

	first.start("orchestrator up")
	second.fails("orchestrator doctor 10.0.0.1", "On that server, set advertise to 10.0.0.1")

	first.mend("", "address", "The node takes 10.0.2.15")
	first.await("orchestrator status | grep 10.0.0.1", "")
	second.await("orchestrator doctor 10.0.0.1", "ok         servers")
	second.join(first, "server")
}

func TestDoctorMeasuresANarrowPath(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "w1", "router")
	server, worker, router := machines[0], machines[1], machines[2]
	worker.useOwnSettings("")
	server.start("orchestrator up")

	// The worker moves behind a router, whose link to the server is narrow.
	worker.check(netns.Veth(worker.Net, "far", router.Net, "far"))
	router.check(router.Net.AddAddr("far", netip.MustParsePrefix("10.0.1.3/24")))
	router.succeeds("ip link set eth0 mtu 1400; echo 1 >/proc/sys/net/ipv4/ip_forward", "")
	server.succeeds("ip route add 10.0.1.0/24 via 10.0.0.3", "")
	worker.succeeds("ip link del eth0; ip address add 10.0.1.2/24 dev far; ip route add default via 10.0.1.3", "")

	worker.fails("orchestrator doctor -worker 10.0.0.1", "Set network.vxlan to CrossSubnet on the servers")
	server.stop()
	server.useOwnSettings("network: {vxlan: CrossSubnet}")
	server.start("orchestrator up")
	worker.fails("orchestrator doctor -worker 10.0.0.1", "ok         routes")

	worker.mend("-worker 10.0.0.1", "mtu", "carries only 1400 bytes")
	worker.succeeds(`ip link show far; cat "$ORCHESTRATOR_CONFIG"`, "mtu 1500")

	// Now the path drops large packets without a word, so the machine's own connections would hang too.
	router.succeeds(
		`nft 'table ip narrow { chain c { type filter hook prerouting priority 0; ip length > 1380 drop; }; }'`, "",
	)
	worker.mend("-worker 10.0.0.1", "mtu", "carries only 1380 bytes")
	worker.succeeds("ip link show far", "mtu 1380")

	worker.join(server, "worker")
	worker.await("orchestrator doctor", "ok         clock")
}
