package orchestrator_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/imagefile"
)

var earlier = flag.String("earlier", "", "the `program` of a release, for the test of an upgrade; see .ci/upgrade")

// inGuest is true in a virtual machine of .ci, where a test may start systemd.
var inGuest = os.Getenv("CLUSTERPARTS_GUEST") != ""

// installScript gives a machine its own /usr/local/bin and /etc/systemd/system, with the earlier program and its unit.
// The new program lies in the working directory.
const installScript = `mkdir bin bin.work units
mount -t overlay -o lowerdir=/usr/local/bin,upperdir=$HOME/bin,workdir=$HOME/bin.work overlay /usr/local/bin
mount --bind units /etc/systemd/system
install %q /usr/local/bin/orchestrator
orchestrator unit >/etc/systemd/system/orchestrator.service
ln -s %q orchestrator`

// systemdScript makes systemd the first process of a part of the machine, with no units but the orchestrator's.
const systemdScript = `cd /etc/systemd/system
for name in sysinit basic network network-online multi-user shutdown; do
	printf '[Unit]\nDefaultDependencies=no\n' >$name.target
done
mkdir orchestrator.service.d
cat >orchestrator.service.d/test.conf <<END
[Service]
Environment=ORCHESTRATOR_CONFIG=$ORCHESTRATOR_CONFIG PATH=$PATH
StandardOutput=append:$HOME.log
END

echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
mkdir /sys/fs/cgroup/system
cat >/run/init <<'END'
umount /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
export container=box SYSTEMD_GENERATOR_PATH=/none
export SYSTEMD_UNIT_PATH=/run/systemd/transient:/run/systemd/system:/etc/systemd/system
exec /usr/lib/systemd/systemd --unit=basic.target --log-target=console --log-level=warning --show-status=no
END
exec unshare --pid --fork --mount-proc sh -ec \
	'echo 0 >/sys/fs/cgroup/system/cgroup.procs; exec unshare --cgroup sh -e /run/init'`

const systemctlOfMachine = `nsenter --mount --pid --cgroup ` +
	`--target "$(head -n 1 /sys/fs/cgroup/system/init.scope/cgroup.procs)" systemctl`

// bootEarlierRelease returns machines that have the earlier program.
func bootEarlierRelease(t *testing.T, names ...string) []*machine {
	// No node may be missed on a slow machine, or its pods would be replaced.
	settings := "failover: 1m"
	if inGuest {
		settings = "failover: 3m"
	}

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Minute)
	t.Cleanup(cancel)

	machines := bootProgram(t, "orchestrator", settings, names...)
	for _, m := range machines {
		m.ctx = ctx //nolint:fatcontext // it replaces the context, and is not derived from it
		m.Env = append(m.Env, "PATH=/usr/local/bin:"+os.Getenv("PATH"))
		m.succeeds(fmt.Sprintf(installScript, *earlier, must(os.Executable())), "")

		if inGuest {
			_, err := m.Start(ctx, nil, os.Stderr, "sh", "-ec", systemdScript)
			m.check(err)
			m.systemctl = systemctlOfMachine
			m.awaits(m.systemctl+" is-active basic.target | grep -x active", "active")
		}
	}

	return machines
}

const (
	podMarker = "sleep 86400"

	webSet = `{"apiVersion": "apps/v1", "kind": "%[2]s", "metadata": {"name": "%[1]s"}, "spec": {
		"selector": {"matchLabels": {"app": "%[1]s"}}, "template": {
			"metadata": {"labels": {"app": "%[1]s", "tier": "web"}},
			"spec": {"containers": [{"name": "web", "image": "registry.cluster.local/web:1",
				"readinessProbe": {"tcpSocket": {"port": 8080}, "timeoutSeconds": 60},
				"resources": {"limits": {"memory": "64Mi"}}}]}}}}`
	webService = `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
		"spec": {"selector": {"tier": "web"}, "ports": [{"port": 8080}]}}`
	webIngress = `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}, "spec": {
		"rules": [{"host": "web.example.com", "http": {"paths": [{"path": "/", "pathType": "Prefix",
			"backend": {"service": {"name": "web", "port": {"number": 8080}}}}]}}]}}`
)

// deployWeb starts a pod on each node, and one each of a Deployment and a StatefulSet.
func deployWeb(m *machine) {
	files := imagefile.Layer{"www/index.html": {Mode: 0o644, Data: []byte("hello")}}
	m.check(files.AddProgram("busybox", "busybox"))

	command := []string{"/busybox", "sh", "-c", "/busybox httpd -p 8080 -h /www && exec /busybox " + podMarker}
	archive, err := imagefile.Image{Entrypoint: command, Layers: []imagefile.Layer{files}}.Archive()
	m.check(err)
	_, err = m.Run(m.ctx, archive, "orchestrator image push - web:1")
	m.check(err)

	client := newAPIClient(m)
	for _, kind := range []string{"DaemonSet", "Deployment", "StatefulSet"} {
		name := strings.ToLower(kind)
		m.check(client.call("POST", "/apis/apps/v1/namespaces/default/"+name+"s", fmt.Sprintf(webSet, name, kind)))
	}
	m.check(client.call("POST", "/api/v1/namespaces/default/services", webService))
	m.check(client.call("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", webIngress))
}

// listPodProcesses returns the first process of each pod of deployWeb.
func listPodProcesses(machines []*machine) (pids []int) {
	for _, m := range machines {
		for _, pid := range m.PIDs() {
			line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have ended
			if strings.ReplaceAll(string(line), "\x00", " ") == "/busybox "+podMarker+" " {
				pids = append(pids, pid)
			}
		}
	}

	slices.Sort(pids)
	return pids
}

// getWeb sends a request to a server's gateway, on a new connection.
func getWeb(server *machine) error {
	request := must(http.NewRequestWithContext(server.ctx, "GET", "http://"+server.Addr.String(), nil))
	request.Host = "web.example.com"

	transport := &http.Transport{DialContext: server.Net.DialContext, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != "hello" {
		return fmt.Errorf("%s: %s", response.Status, body)
	}

	return err
}

func awaitWeb(server *machine) {
	server.t.Helper()
	for err := getWeb(server); err != nil; err = getWeb(server) {
		if server.ctx.Err() != nil {
			server.t.Fatalf("the gateway of %s: %v", server.Name, err)
		}
		time.Sleep(time.Second)
	}
}

// loadGateway fails the test for each request that fails until done is closed.
func loadGateway(server *machine, done <-chan struct{}) {
	for sent := 1; ; sent++ {
		began := time.Now()
		if err := getWeb(server); err != nil {
			server.t.Errorf("a request through %s fails: %v", server.Name, err)
		}

		// The pause leaves a slow machine most of its time.
		select {
		case <-done:
			server.t.Logf("%d requests went through %s meanwhile", sent, server.Name)
			return
		case <-time.After(8 * time.Since(began)):
		}
	}
}

// whileOthersServe changes one machine, which may be nil, under load on the gateways of the other servers.
func whileOthersServe(servers []*machine, changed *machine, change func()) {
	var clients sync.WaitGroup
	defer clients.Wait()

	done := make(chan struct{})
	defer close(done)

	for _, server := range servers {
		if server != changed {
			clients.Go(func() { loadGateway(server, done) })
		}
	}

	change()
	if slices.Contains(servers, changed) {
		awaitWeb(changed)
	}
}

// startWebCluster returns when three servers and a worker run under their units, and all gateways reach the pods.
func startWebCluster(machines []*machine) (getSecrets string) {
	first := machines[0]
	getSecrets = formCluster(first, machines[1:]...)
	first.awaits("sleep 5; orchestrator status", "Voting servers: 3.")

	// As the tutorial hands the nodes over to systemd.
	for _, m := range machines {
		m.stop()
		m.controlUnit("enable --now")
		m.awaits("sleep 1; orchestrator status && echo is-ready", "is-ready")
	}

	deployWeb(first)
	for len(listPodProcesses(machines)) < len(machines)+2 {
		first.check(first.ctx.Err())
		time.Sleep(time.Second)
	}
	for _, server := range machines[:3] {
		awaitWeb(server)
	}

	return getSecrets
}

func TestRunbookUpgradeAndTheWayBack(t *testing.T) {
	if *earlier == "" {
		t.Skip("it runs nightly, with -earlier")
	}
	if _, err := exec.LookPath("busybox"); err != nil {
		t.Skip(err)
	}

	machines := bootEarlierRelease(t, "s1", "s2", "s3", "w1")
	first, servers := machines[0], machines[:3]
	getSecrets := startWebCluster(machines)

	pods := listPodProcesses(machines)
	cgroup := readText(fmt.Sprintf("/proc/%d/cgroup", pods[0]))
	isInUnitOfPods := strings.HasPrefix(cgroup, "0::") && strings.Contains(cgroup, "/orchestrator-pods.service/")
	if inGuest && !isInUnitOfPods {
		t.Errorf("a pod is in the cgroup %s", cgroup)
	}

	changeAll := func(order []*machine, program string, open func() *runbook) {
		for _, m := range order {
			book := open()
			book.machines["node"] = m
			whileOthersServe(servers, m, book.follow)
			m.succeeds(fmt.Sprintf("cmp -n 65536 /usr/local/bin/orchestrator %q", program), "")
		}

		// A leader that replaces a pod may do so only some time after the last restart.
		whileOthersServe(servers, nil, func() { time.Sleep(20 * time.Second) })
		if after := listPodProcesses(machines); !slices.Equal(pods, after) {
			t.Fatalf("the pods' processes were %v, and are %v", pods, after)
		}
		first.succeeds(getSecrets, secretValue)
	}

	openRunbook(t, runbooksPage, "Upgrade", first).follow()
	changeAll(machines, must(os.Executable()), func() *runbook {
		return openRunbook(t, runbooksPage, "Upgrade one node")
	})
	first.awaits("orchestrator status", "1 server may fail.")

	backwards := slices.Clone(machines)
	slices.Reverse(backwards)
	changeAll(backwards, *earlier, func() *runbook {
		return openRunbook(t, runbooksPage, "Go back to the previous version")
	})
}
