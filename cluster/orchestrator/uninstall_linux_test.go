package orchestrator_test

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// describeMachine prints all that a node could leave behind. The kernel adds link-local addresses in its own time.
const describeMachine = `
ip -o link | cut -d' ' -f2
ip -o address | cut -d' ' -f2-7 | grep -v fe80:
{ ip -4 route show table all; ip -6 route show table all; } | grep -v -e fe80: -e ff00:
nft list ruleset
cut -d' ' -f5 /proc/self/mountinfo
find /sys/fs/cgroup -type d | sort
find /var/lib /run /dev/shm | sort
grep -rs . /proc/sys/net/ipv4/conf /proc/sys/net/ipv6/conf /proc/sys/net/ipv4/ip_forward || true
grep -svx 60 /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait || true
cat /proc/net/tcp /proc/net/tcp6 | awk '$4 == "0A" { print "listens:", $2 }'
cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' '\n' | grep -ax -e 'http[d]' -e 'clusterparts-keepe[r]' || true
`

func (m *machine) describe() []string {
	m.t.Helper()

	return strings.Split(m.succeeds(describeMachine, ""), "\n")
}

func (m *machine) expectAsBefore(before []string) {
	m.t.Helper()
	after := m.describe()
	for _, line := range after {
		if !slices.Contains(before, line) {
			m.t.Errorf("%s has gained: %s", m.Name, line)
		}
	}

	for _, line := range before {
		if !slices.Contains(after, line) {
			m.t.Errorf("%s has lost: %s", m.Name, line)
		}
	}
}

const dualStack = "network: {pods: [10.244.0.0/16, 'fd00:244::/56'], vxlan: Always}"

// prepareForUninstall gives the machine the settings that a node changes, and describes the machine.
func (m *machine) prepareForUninstall() []string {
	m.succeeds(`cd /proc/sys/net
		echo 0 >ipv4/ip_forward; echo 0 >ipv6/conf/all/forwarding
		echo 0 >ipv4/conf/all/accept_redirects; echo 1 >ipv6/conf/eth0/accept_ra`, "")
	return m.describe()
}

// runPodWithData starts a pod with a Secret and a claim. class is the claim's member storageClassName, or "".
func (m *machine) runPodWithData(node, class string) {
	m.t.Helper()
	m.pushBusybox()
	token := m.succeeds("orchestrator token login", "")

	m.postJSON(token, "secrets", `{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"},
		"data": {"a": "c2F2ZWQh"}}`)
	m.postJSON(token, "persistentvolumeclaims", `{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
		"metadata": {"name": "data"},
		"spec": {`+class+` "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}}`)
	m.postJSON(token, "pods", `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {
		"nodeSelector": {"kubernetes.io/hostname": "`+node+`"},
		"volumes": [{"name": "key", "secret": {"secretName": "key"}},
			{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
		"containers": [{"name": "web", "image": "registry.cluster.local/busybox:1",
			"volumeMounts": [{"name": "key", "mountPath": "/key"}, {"name": "data", "mountPath": "/data"}],
			"command": ["sh", "-c", "echo rows >/data/table; exec busybox httpd -f -p 8080"]}]}}`)
}

// findPod succeeds if the pod's process runs. Without -q, grep would fail whenever another process ends meanwhile.
const findPod = `grep -qsax 'http[d]' -z /proc/[0-9]*/cmdline`

func (m *machine) crash() {
	m.t.Helper()
	m.check(m.node.Signal(syscall.SIGKILL))
	m.node.Wait()
}

func TestUninstallLeavesTheMachineAsItWas(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	machines := bootProgram(t, "orchestrator", dualStack, "s1", "w1")
	server, worker := machines[0], machines[1]
	serverBefore, workerBefore := server.prepareForUninstall(), worker.prepareForUninstall()

	server.start("orchestrator up")
	worker.join(server, "worker")
	server.runPodWithData("w1", "")
	worker.await(findPod, "")

	// Another directory is another node's, whether this one runs or not.
	worker.fails("orchestrator uninstall -force", "the node is running")
	worker.fails("orchestrator uninstall -force -dir /var/lib", "/var/lib is not a node's directory")
	worker.crash()
	crashed := worker.describe()
	worker.succeeds("orchestrator uninstall -force -dir /var/lib/other", "Kept the pod network")
	worker.fails("orchestrator uninstall", "the data of the claims default/data. To delete all that, use -force")
	worker.succeeds("orchestrator uninstall -force -dry-run", "can be removed")
	worker.succeeds(findPod+" && ls /dev/shm/clusterparts-* && ip link show cpnode", "")
	if !slices.Contains(crashed, "table inet clusterparts-pods {") {
		t.Errorf("the description misses the node:\n%s", strings.Join(crashed, "\n"))
	}

	openRunbook(t, "maintenance.md", "Uninstall a node that cannot leave", machines...).follow()
	worker.expectAsBefore(workerBefore)

	server.stop()
	server.fails("orchestrator uninstall", "a server's store and vote")
	server.succeeds("orchestrator uninstall -force", "is removed")
	server.expectAsBefore(serverBefore)

	server.succeeds("orchestrator uninstall", "is removed")
	server.expectAsBefore(serverBefore)
}

func TestUninstallAfterLeaveAndAfterAFailedJoin(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "w1")
	server, worker := machines[0], machines[1]
	serverBefore, before := server.prepareForUninstall(), worker.prepareForUninstall()

	worker.fails("orchestrator join 10.0.0.1", "ORCHESTRATOR_TOKEN")
	worker.succeeds("orchestrator uninstall", "is removed")
	worker.expectAsBefore(before)

	worker.succeeds("mkdir -p project/images && touch project/bootstrap project/images/logo.png", "")
	worker.fails("orchestrator uninstall -force -dir project", "is not a node's directory")

	worker.succeeds("mkdir -p node/seccomp && touch node/joining node/seccomp/strict.json", "")
	worker.fails("orchestrator uninstall -dir node", "the files in seccomp")

	server.start("orchestrator up")
	worker.join(server, "worker")

	book := openRunbook(t, "maintenance.md", "Uninstall a node", machines...)
	book.followBlock()
	worker.check(worker.node.Wait())
	book.follow()
	worker.expectAsBefore(before)

	server.fails("orchestrator uninstall -force", "the node is running")
	server.crash()
	server.succeeds("orchestrator uninstall -force -dir /var/lib/other", "Kept the pod network")
	server.fails("orchestrator uninstall", "a server's store and vote")
	server.succeeds("orchestrator uninstall -force", "is removed")
	server.expectAsBefore(serverBefore)
}

func TestServerNeedsNoForceAfterLeave(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2")
	first, second := machines[0], machines[1]
	firstBefore, secondBefore := first.prepareForUninstall(), second.prepareForUninstall()

	formCluster(first, second)
	pushSleepImage(first)
	first.awaits("orchestrator status", "Last backup")
	first.succeeds("orchestrator leave", "has left")
	first.check(first.node.Wait())

	// The unit starts the program again, until the operator stops the unit.
	_, _ = first.Run(first.ctx, nil, "timeout 5 orchestrator up -existing")
	first.succeeds("orchestrator uninstall", "is removed")
	first.expectAsBefore(firstBefore)

	second.succeeds("orchestrator leave", "has left")
	second.check(second.node.Wait())
	second.fails("orchestrator uninstall", "a copy of the cluster's store, which may be the last")
	second.succeeds("orchestrator uninstall -force", "is removed")
	second.expectAsBefore(secondBefore)
}

// The supervisor is dead too, so nothing but the kernel knows of the container.
func TestUninstallWithoutTheDirectory(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	before := m.prepareForUninstall()
	m.start("orchestrator up")

	class := ""
	_, noLoops := os.Stat("/dev/loop-control")
	if noLoops == nil {
		class = `"storageClassName": "` + workload.SizedClass + `",`
	}

	m.runPodWithData("a", class)
	m.await(findPod, "")
	device := m.succeeds(`awk '$2 ~ "^/var/lib/orchestrator/volumes" { print $1 }' /proc/self/mounts`, "")
	backing := "/sys/block/" + strings.TrimPrefix(device, "/dev/") + "/loop/backing_file"
	image, _ := os.ReadFile(backing)
	if noLoops == nil && len(image) == 0 {
		t.Fatalf("the volume is on %q, which has no image", device)
	}

	m.crash()
	m.succeeds(`kill -9 $(grep -lsax 'clusterparts-keepe[r]' -z /proc/[0-9]*/cmdline | cut -d/ -f3)
		rm -rf /var/lib/orchestrator || true
		`+findPod, "")

	m.succeeds("orchestrator uninstall -force", "is removed")

	// The holders of the gateway's ports end by themselves, when they miss their records.
	m.await(`! cat /proc/net/tcp /proc/net/tcp6 | grep -E ':(0050|01BB) [0:]+ 0A '`, "")
	m.expectAsBefore(before)
	if noLoops == nil { // the kernel frees the device in the background, and another machine may then take it
		m.await("! grep -qsF '"+strings.TrimSpace(string(image))+"' "+backing, "")
	}
}
