package orchestrator_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/imagefile"
)

var earlier = flag.String("earlier", "", "the `program` of a release, for the test of an upgrade; see .ci/upgrade")

// installScript gives a machine its own /usr/local/bin and /etc/systemd/system, with a program and its unit.
// The new program lies in the working directory.
const installScript = `mkdir bin bin.work units
mount -t overlay -o lowerdir=/usr/local/bin,upperdir=$HOME/bin,workdir=$HOME/bin.work overlay /usr/local/bin
mount --bind units /etc/systemd/system
install %q /usr/local/bin/orchestrator
orchestrator unit >/etc/systemd/system/orchestrator.service
ln -s %q orchestrator`

// bootInstalled returns machines that have a program and its unit installed. In a guest, each has a systemd.
func bootInstalled(t *testing.T, program string, names ...string) []*machine {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Minute)
	t.Cleanup(cancel)

	// No node may be missed on a slow machine, or its pods would be replaced.
	machines := bootProgram(t, "orchestrator", "failover: 1m", names...)
	for _, m := range machines {
		m.ctx = ctx //nolint:fatcontext // it replaces the context, and is not derived from it
		m.Env = append(m.Env, "PATH=/usr/local/bin:"+os.Getenv("PATH"))
		m.succeeds(fmt.Sprintf(installScript, program, must(os.Executable())), "")

		if inGuest {
			m.startSystemd()
		}
	}

	return machines
}

// handOverToUnit does what the tutorial says.
func (m *machine) handOverToUnit() {
	m.t.Helper()
	m.stop()
	m.controlUnit("enable --now")
	m.awaits("sleep 1; orchestrator status && echo is-ready", "is-ready")
	m.t.Logf("%s runs under its unit", m.Name)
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
	webPolicy = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"},
		"spec": {"podSelector": {}, "ingress": [{"ports": [{"port": 8080}, {"port": 7007}]}]}}`
	webIngress = `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}, "spec": {
		"rules": [{"host": "web.example.com", "http": {"paths": [{"path": "/", "pathType": "Prefix",
			"backend": {"service": {"name": "web", "port": {"number": 8080}}}}]}}]}}`
)

// deployWeb starts a pod on each node, and one each of a Deployment and a StatefulSet.
func deployWeb(m *machine) {
	files := imagefile.Layer{"www/index.html": {Mode: 0o644, Data: []byte("hello")}}
	m.check(files.AddProgram("busybox", "busybox"))

	command := []string{"/busybox", "sh", "-c",
		"/busybox nc -ll -p 7007 -e /busybox cat & /busybox httpd -p 8080 -h /www && exec /busybox " + podMarker}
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
	m.check(client.call("POST", "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies", webPolicy))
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

// awaitPods returns the first process of each pod of deployWeb, when all pods run.
func awaitPods(machines []*machine) []int {
	first := machines[0]
	first.t.Helper()
	getPods := curlAPI(first.succeeds("orchestrator token login", ""), "/api/v1/namespaces/default/pods")

	for seconds := 1; ; seconds++ {
		pids := listPodProcesses(machines)
		if len(pids) == len(machines)+2 {
			return pids
		}

		if seconds%30 == 0 {
			states := first.succeeds(getPods+` | grep -oE '"(phase|reason|message)": ?"[^"]*"' | sort | uniq -c`, "")
			first.t.Logf("%d pods run. The API says:\n%s", len(pids), states)
		}

		first.check(first.ctx.Err())
		time.Sleep(time.Second)
	}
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

// webLoad counts the requests that a test sends through the gateways of its servers.
type webLoad struct {
	servers []*machine

	mu           sync.Mutex
	sent, failed int
	longest      time.Duration
}

// sendUntil fails the test for each request that fails until done is closed.
func (l *webLoad) sendUntil(done <-chan struct{}, server *machine) {
	for {
		began := time.Now()
		err := getWeb(server)
		l.count(time.Since(began), err)
		if err != nil {
			server.t.Errorf("a request through %s fails: %v", server.Name, err)
		}

		select {
		case <-done:
			return
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (l *webLoad) count(took time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.sent++
	l.longest = max(l.longest, took)
	if err != nil {
		l.failed++
	}
}

func (l *webLoad) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	return fmt.Sprintf("%d requests, of which %d have failed; the longest took %v",
		l.sent, l.failed, l.longest.Round(time.Millisecond))
}

// whileOthersServe changes one machine, which may be nil, under load on the gateways of the other servers.
func (l *webLoad) whileOthersServe(changed *machine, change func()) {
	var clients sync.WaitGroup
	defer clients.Wait()

	done := make(chan struct{})
	defer close(done)

	for _, server := range l.servers {
		if server != changed {
			clients.Go(func() { l.sendUntil(done, server) })
		}
	}

	change()
	if slices.Contains(l.servers, changed) {
		awaitWeb(changed)
	}
}

// webCluster is three servers and a worker that run under their units, with the pods of deployWeb.
type webCluster struct {
	t          *testing.T
	machines   []*machine
	pods       []int // the first process of each
	getSecrets string
	conns      []net.Conn // from each machine to each pod
}

// connectToPods opens connections that must outlast each restart, under the rules of webPolicy.
func (c *webCluster) connectToPods() {
	first := c.machines[0]
	token := first.succeeds("orchestrator token login", "")
	pods := first.succeeds(curlAPI(token, "/api/v1/namespaces/default/pods"), "")
	for _, found := range regexp.MustCompile(`"podIP": ?"([^"]+)"`).FindAllStringSubmatch(pods, -1) {
		for _, m := range c.machines {
			conn, err := m.Net.DialContext(m.ctx, "tcp", net.JoinHostPort(found[1], "7007"))
			m.check(err)
			c.t.Cleanup(func() { conn.Close() })
			c.conns = append(c.conns, conn)
		}
	}

	if len(c.conns) != len(c.machines)*len(c.pods) {
		c.t.Fatalf("there are %d connections to %d pods", len(c.conns), len(c.pods))
	}
	c.expectEchoes()
}

func (c *webCluster) expectEchoes() {
	for _, conn := range c.conns {
		_ = conn.SetDeadline(time.Now().Add(time.Minute)) // the next calls fail too
		_, writeErr := conn.Write([]byte("x"))
		if _, readErr := conn.Read(make([]byte, 1)); writeErr != nil || readErr != nil {
			c.t.Fatalf("the connection from %v to %v: %v, %v", conn.LocalAddr(), conn.RemoteAddr(), writeErr, readErr)
		}
	}
	c.t.Logf("%d connections carry data", len(c.conns))
}

// startWebCluster returns when all gateways reach the pods.
func startWebCluster(t *testing.T, program string) *webCluster {
	c := &webCluster{t: t, machines: bootInstalled(t, program, "s1", "s2", "s3", "w1")}
	first := c.machines[0]
	c.getSecrets = formCluster(first, c.machines[1:]...)
	first.awaits("sleep 5; orchestrator status", "Voting servers: 3.")

	for _, m := range c.machines {
		m.handOverToUnit()
	}

	deployWeb(first)
	c.pods = awaitPods(c.machines)
	for _, server := range c.machines[:3] {
		awaitWeb(server)
	}

	c.connectToPods()
	return c
}

// changeAll calls change for one machine after the other, under load. Each machine must then run the program.
func (c *webCluster) changeAll(order []*machine, program string, change func(*machine)) {
	began := time.Now()
	load := &webLoad{servers: c.machines[:3]}

	for _, m := range order {
		load.whileOthersServe(m, func() { change(m) })
		m.expectProgram(program)
		c.expectEchoes()
		c.t.Logf("after %s: %v", m.Name, load)
	}

	// A leader that replaces a pod may do so only some time after the last restart.
	load.whileOthersServe(nil, func() { time.Sleep(20 * time.Second) })
	if after := listPodProcesses(c.machines); !slices.Equal(c.pods, after) {
		c.t.Fatalf("the pods' processes were %v, and are %v", c.pods, after)
	}

	c.machines[0].succeeds(c.getSecrets, secretValue)
	c.t.Logf("all %d pods have kept their processes for %v, with %v",
		len(c.pods), time.Since(began).Round(time.Second), load)
}

// expectProgram looks at the running process if the machine has a systemd to name that process.
func (m *machine) expectProgram(program string) {
	m.t.Helper()
	if !inGuest {
		m.succeeds(fmt.Sprintf("cmp -n 65536 /usr/local/bin/orchestrator %q", program), "")
		return
	}

	const script = `cmp -n 65536 /proc/$(systemctl show --value -p MainPID orchestrator)/exe %q
		systemctl show --value -p NRestarts orchestrator`
	restarts := m.succeeds(underSystemd(fmt.Sprintf(script, program)), "")
	m.t.Logf("systemd has restarted the node on %s by itself %s times", m.Name, restarts)
}

func TestRunbookUpgradeAndTheWayBack(t *testing.T) {
	if *earlier == "" {
		t.Skip("it runs nightly, with -earlier")
	}

	c := startWebCluster(t, *earlier)
	s1, s2, s3, w1 := c.machines[0], c.machines[1], c.machines[2], c.machines[3]
	if inGuest {
		expectInUnitOfPods(t, c.pods)
	}

	openRunbook(t, runbooksPage, "Upgrade", s1).follow()
	c.changeAll(c.machines, must(os.Executable()), func(m *machine) {
		book := openRunbook(t, runbooksPage, "Upgrade one node")
		book.machines["node"] = m
		book.follow()
	})
	s1.awaits("orchestrator status", "1 server may fail.")

	c.changeAll([]*machine{w1, s3, s2, s1}, *earlier, func(m *machine) {
		// On s3 the release finds the gateway's ports still held. The other servers free theirs first.
		if m == s1 || m == s2 {
			book := openRunbook(t, workloadsPage, "Release the gateway ports")
			book.machines["s1"] = m
			book.follow()
		}

		book := openRunbook(t, runbooksPage, "Roll back an upgrade")
		book.machines["node"] = m
		book.follow()
	})
}
