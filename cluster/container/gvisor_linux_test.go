package container_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

var runsc = flag.String("runsc", "", "the path of gVisor's runtime; default: its tests are skipped")

// startWithGVisor has the class "disguised" for a gVisor that the node does not know as such.
func startWithGVisor(t *testing.T) *machine {
	if *runsc == "" {
		t.Skip("it needs -runsc; see .ci/nightly containers gvisor")
	}

	m := newMachine(t, "crun")
	check(os.Symlink(*runsc, m.Dir+"/disguised"))
	m.Runtime.RuntimeClasses = map[string]string{"gvisor": *runsc, "disguised": m.Dir + "/disguised"}
	m.Runtime.SeccompDir = m.Dir
	m.WithRegistry = true
	m.useNamespaces()
	m.start()
	return m
}

func (m *machine) startInGVisor(name, script string, p workload.Pod) *session.Session {
	m.Helper()
	p.RuntimeClass = "gvisor"
	m.put(name, script, p)
	m.awaitPod(name, isReady)
	m.equal("the kernel", m.exec(name, "dmesg | grep -c 'Starting gVisor'"), "1\n")
	return m.Session("default/" + name)
}

func TestGVisorHasThePodsNetwork(t *testing.T) {
	m := startWithGVisor(t)
	labels := clusterparts.Labels{"app": "web"}
	m.ok(m.Services.Put(m.ctx(), "default/web", clusterparts.Service{
		Selector: labels,
		Ports:    []clusterparts.ServicePort{{Port: 80}},
	}))

	// The init container and the first run each take the addresses with them.
	m.startInGVisor("web", "(await restart; rm /shared/restart; kill 1) & "+serve("80", "web"), workload.Pod{
		Labels: labels, Ports: []clusterparts.PodPort{{Port: 80}}, Restart: workload.Always,
		Init: []workload.Container{{Name: "init", Image: busybox, Command: []string{"true"}}},
	})
	m.startInGVisor("client", idle, workload.Pod{Labels: clusterparts.Labels{"app": "client"}})
	m.equal("what the service answers", m.exec("client", fetch+"get web"), "web\n")

	m.touch("restart")
	addr := m.awaitPod("web", func(s workload.PodStatus) bool { return s.Restarts == 1 && s.Ready }).Addrs[0]
	get := fmt.Sprint(fetch, "get ", addr)
	m.equal("what the second run answers", m.exec("client", get), "web\n")

	conn, err := m.DialPod(m.ctx(), "default/web", 80)
	m.ok(nil, err)
	defer conn.Close()
	fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
	page, _ := io.ReadAll(conn)
	m.equal("that DialPod reaches it", bytes.HasSuffix(page, []byte("web\n")), true)

	connect := fmt.Sprintf("nc -w 3 %s 80 2>/dev/null", addr)
	elsewhere := []netpolicy.Rule{{Ports: []netpolicy.Port{{Port: 81}}}}
	for _, policy := range []netpolicy.NetworkPolicy{
		{PodSelector: must(clusterparts.ParseSelector("app=web")), Ingress: elsewhere},
		{PodSelector: must(clusterparts.ParseSelector("app=client")), Egress: elsewhere},
	} {
		m.ok(nil, m.WaitRevision(m.ctx(), must(m.Policies.Put(m.ctx(), "default/deny", policy))))
		m.equal("with a policy", m.exec("client", connect+" || echo denied"), "denied\n")
		m.ok(m.Policies.Delete(m.ctx(), "default/deny"))
		m.exec("client", "until "+connect+"; do :; done")
	}

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.start()
	m.awaitExec("client")
	m.equal("what it answers under the next node process", m.exec("client", get), "web\n")
}

func TestGVisorRunsCommands(t *testing.T) {
	m := startWithGVisor(t)
	s := m.startInGVisor("a", "", workload.Pod{Command: []string{"sleep", "3600"}, ReapOrphans: true})
	script := func(text string) []string { return []string{"sh", "-c", text} }
	awaitCount := func(pattern, want string) {
		m.await(want+" of "+pattern, func() bool {
			return m.exec("a", "ps -o stat,args | grep -c '"+pattern+"'; true") == want+"\n"
		})
	}

	var out bytes.Buffer
	err := s.Run(m.ctx(), session.Command{
		Args: script("id -u; pwd; echo $A; cat; exit 7"),
		User: "app", WorkDir: "/etc", Env: map[string]string{"A": "b"},
	}, session.Streams{Stdin: strings.NewReader("input"), Stdout: &out})
	exit, _ := errors.AsType[*state.ExitError](err)
	m.equal(fmt.Sprint("that the code is 7 in ", err), exit != nil && exit.Code == 7, true)
	m.equal("the output", out.String(), "1000\n/etc\nb\ninput")

	out.Reset()
	const awaitSize = `until [ "$(stty size 2>&-)" = "24 80" ]; do sleep 0.1; done; echo terminal`
	onTerminal := session.Command{Args: script(awaitSize), TTY: true}
	m.ok(nil, s.Run(m.ctx(), onTerminal, session.Streams{Stdout: &out}))
	m.equal("the output", out.String(), "terminal\r\n")

	err = s.Run(m.ctx(), session.Command{Args: []string{"missing"}}, session.Streams{})
	m.equal(fmt.Sprint("that the program is named in ", err), strings.Contains(fmt.Sprint(err), "missing"), true)

	trapping := script("trap 'echo caught; exit' TERM; echo begun; sleep 3601 & wait")
	m.ok(nil, s.Start(m.ctx(), "signalled", session.Command{Args: trapping}))
	m.ok(nil, s.Start(m.ctx(), "removed", session.Command{Args: script("sleep 3602 & wait")}))
	m.stop(unix.SIGKILL)
	m.start()
	m.awaitExec("a")

	running, cancel := context.WithCancel(m.ctx())
	defer cancel()
	go m.Session("default/a").Run(running, session.Command{Args: script("sleep 3603 & wait")}, session.Streams{})
	awaitCount("sleep 360[123]$", "3")
	cancel()

	s = m.Session("default/a")
	m.ok(nil, s.Signal(m.ctx(), "signalled", int(unix.SIGTERM)))
	m.ok(nil, s.Remove(m.ctx(), "removed"))
	out.Reset()
	s.Attach(m.ctx(), "signalled", session.AttachOptions{Offset: 2, Stdout: &out})
	m.equal("the output", out.String(), "gun\ncaught\n")
	m.equal("the commands", len(must(s.Commands(m.ctx()))), 1)

	// Their children were orphans.
	awaitCount("sleep 360[123]$", "0")
	awaitCount("^Z", "0")
}

func TestGVisorSharesItsFiles(t *testing.T) {
	m := startWithGVisor(t)
	s := m.startInGVisor("a", idle, workload.Pod{
		Volumes: []workload.Volume{{Name: "v", Memory: true}},
		Mounts:  []workload.Mount{{Volume: "v", Path: "/v"}},
	})
	write := func(name, text string) error {
		return s.WriteFile(m.ctx(), name, strings.NewReader(text), session.WriteOptions{})
	}

	for _, name := range []string{"/etc/note", "/tmp/note", "/v/note"} {
		m.exec("a", "echo cached >"+name+"; cat "+name)
		m.ok(nil, write(name, "in\n"))
		m.equal(name, m.exec("a", "cat "+name+"; echo out >>"+name), "in\n")

		var out bytes.Buffer
		m.ok(nil, s.ReadFile(m.ctx(), name, &out, session.ReadOptions{}))
		m.equal(name, out.String(), "in\nout\n")
	}

	var archive bytes.Buffer
	m.ok(nil, s.CopyOut(m.ctx(), "/v/note", &archive, session.ReadOptions{}))
	m.ok(nil, s.CopyIn(m.ctx(), "/copy", &archive, session.WriteOptions{}))

	m.exec("a", "ln -s /dev /link; rm /bin/vi")
	for _, name := range []string{"/dev/x", "/dev/shm/x", "/proc/x", "/sys/x", "/link/x"} {
		if err := write(name, ""); !errors.Is(err, fs.ErrInvalid) {
			m.Errorf("writing %s: %v", name, err)
		}
	}

	f := podFiles{machine: m}
	until := f.watch("/tmp", 1)
	m.exec("a", "mkdir /tmp/seen")
	m.ok(until("seen"))
	m.ok(nil, errors.Join(f.move("/tmp/seen", "/v/seen"), f.removeAll("/v/seen")))
	f.refuses("removing gVisor's own directory", f.removeAll("/dev"), fs.ErrInvalid)

	saved := m.snapshot("a", "saved:1")
	for name, class := range map[string]string{"b": "gvisor", "c": ""} {
		m.run(name, "cat /etc/note /tmp/note /copy/note; [ ! -e /bin/vi -a ! -e /v ]",
			workload.Pod{Image: saved, RuntimeClass: class}, strings.Repeat("in\nout\n", 3))
	}
}

func TestGVisorPausesAndKeepsToLimits(t *testing.T) {
	m := startWithGVisor(t)
	m.startInGVisor("a", "while :; do echo >>/count; done", workload.Pod{Limits: map[string]int64{"cpu": 300}})
	m.await("the counter", func() bool { return len(m.glob("pods/*/*/upper/count")) > 0 })

	count := func() int64 { return must(os.Stat(m.glob("pods/*/*/upper/count")[0])).Size() }
	measureCores := func() float64 {
		pods, began := cgroup.Path(m.Runtime.Cgroup).Child("pods"), time.Now()
		_, before := pods.Usage()
		time.Sleep(3 * time.Second)
		_, after := pods.Usage()
		return float64(after-before) / float64(time.Since(began))
	}

	busy := measureCores()
	m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
	atPause, saved, paused := count(), m.snapshot("a", "saved:1"), measureCores()
	m.Logf("it uses %.4f cores, and %.4f when paused", busy, paused)
	m.equal("that it keeps to its CPU", busy > 0 && busy < 0.4, true)
	m.run("b", "wc -c </count", workload.Pod{Image: saved}, fmt.Sprintln(atPause))
	m.equal("the count of the paused pod", count(), atPause)

	m.ok(nil, m.Pods.Resume(m.ctx(), "default/a"))
	m.await("the next count", func() bool { return count() > atPause })
	m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
	m.remove("a")

	m.startInGVisor("memory", "await eat; exec dd if=/dev/zero of=/dev/null bs=600M count=1",
		workload.Pod{Limits: map[string]int64{"memory": 200 << 20}})
	m.touch("eat")
	m.awaitPod("memory", says("OOMKilled"))

	m.startInGVisor("pids", "await fork; for i in `seq 200`; do sleep 3600 & done",
		workload.Pod{Limits: map[string]int64{"pids": 100}})
	m.touch("fork")
	m.awaitPod("pids", hasFailed)
}

func TestGVisorRefusesWhatItCannotDo(t *testing.T) {
	m := startWithGVisor(t)
	sysctls := map[string]string{"net.ipv4.tcp_syncookies": "1"}
	for name, p := range map[string]workload.Pod{
		"several": {Containers: []workload.Container{{Name: "side", Image: busybox, Command: shell(idle)}}},
		"pids":    {SharePID: true},
		"users":   {Security: workload.Security{UserNamespace: true}},
		"seccomp": {Security: workload.Security{Seccomp: "Localhost/profile"}},
		"sysctls": {Security: workload.Security{Sysctls: sysctls}},
	} {
		p.RuntimeClass = "gvisor"
		m.put(name, "echo ran", p)
		m.awaitPod(name, says("gVisor"))
	}

	guards := workload.Security{ReadOnlyRoot: true, DropCapabilities: []string{"ALL"}}
	m.run("guards", "grep CapEff /proc/self/status; touch /x 2>&- || touch /tmp/x 2>&- || echo read-only",
		workload.Pod{RuntimeClass: "gvisor", Security: guards}, "CapEff:\t0000000000000000\nread-only\n")
	m.run("host", "nc 127.0.0.1 7000 </dev/null >/dev/null",
		workload.Pod{RuntimeClass: "gvisor", HostNetwork: true}, "")

	m.put("disguised", idle, workload.Pod{RuntimeClass: "disguised"})
	m.awaitPod("disguised", isReady)
	m.wantNoSnapshot("disguised", "saved:1", session.SnapshotOptions{}, errors.ErrUnsupported, "may hide")
	err := m.Session("default/disguised").WriteFile(m.ctx(), "/x", strings.NewReader(""), session.WriteOptions{})
	m.equal("that it takes no files", errors.Is(err, errors.ErrUnsupported), true)
}
