package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/site"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// hasSystemd is true in the virtual machine of ".ci/nightly kernels sandbox", which has cgroup v2.
var hasSystemd = os.Getenv("CLUSTERPARTS_GUEST") != ""

// trial is a server, a worker, and one sandbox.
type trial struct {
	*testing.T
	server, worker *site.Machine
	node           *box.Process // the worker's program, unless systemd runs it
	client         http.Client
	key, host      string
}

func TestSandboxKeepsItsFileThroughEachEvent(t *testing.T) {
	scale.Gate(t)
	need.MachinesWithContainers(t)
	need.Programs(t, "runc", "busybox")
	t.Parallel()

	s := openTrial(t)
	s.await("PUT", `{"pool": "shell", "ttl": 7200, "sleep": true}`, `"node":"worker"`)
	s.host = strings.Split(s.expect("PUT /ports/8080", "", "host"), `"`)[3]

	for _, event := range []struct {
		name   string
		happen func()
	}{
		{"memory is used up", s.useUpMemory},
		{"the node is silent", s.pullCable},
		{"its program is restarted", func() { s.restartNode(syscall.SIGTERM) }},
		{"its program is killed", func() { s.restartNode(syscall.SIGKILL) }},
		{"the supervisor is asked to end", func() { s.signalSupervisor(syscall.SIGTERM) }},
		{"the supervisor is killed", func() { s.signalSupervisor(syscall.SIGKILL) }},
		{"a command kills all", s.killAll},
		{"the disk is used up", s.useUpDisk},
		{"the machine reboots", s.reboot},
		{"a save fails", s.failToSave},
		{"the operator puts it to sleep", s.sleepByCommand},
		{"its pool gets a corrected image", s.correctImage},
		{"the sandbox expires", s.expire},
	} {
		t.Log(time.Now().Format(time.TimeOnly), event.name)
		work := "a day of work, before " + event.name
		s.await("POST /run", script("echo "+work+" >/work"), `"code":0`)

		event.happen()
		s.await("POST /run", script("true"), `"code":0`)
		s.await("GET /files/work", "", work)
	}
}

func (s *trial) useUpMemory() {
	s.expect("POST /run", script("dd if=/dev/zero of=/dev/null count=1 bs=128M"), `"reason":"OOMKilled"`)
	s.awaitVisit()
}

func (s *trial) pullCable() {
	s.check(s.worker.Net.Down(box.Interface))
	s.await("GET", "", `"state":"unreachable"`)
	time.Sleep(failover() / 2) // any other pod is lost by then
	s.expect("GET", "", `"state":"unreachable"`)

	s.check(s.worker.Net.Up(box.Interface))
	s.check(s.worker.Net.AddRoute(netip.MustParsePrefix("0.0.0.0/0"), netip.MustParseAddr("10.0.0.254")))
	s.awaitVisit()
}

func (s *trial) restartNode(signal syscall.Signal) {
	switch {
	case !hasSystemd:
		s.stopNode(signal)
		s.startNode()
	case signal == syscall.SIGKILL:
		s.systemctl("kill --kill-who=main --signal=KILL")
	default:
		s.systemctl("restart")
	}

	s.awaitVisit()
}

func (s *trial) signalSupervisor(signal syscall.Signal) {
	for _, pid := range s.worker.PIDs() {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have ended
		if strings.HasPrefix(string(line), "clusterparts-keeper\x00") {
			s.check(syscall.Kill(pid, signal))
			s.awaitVisit()
			return
		}
	}

	s.Fatal("the worker has no supervisor")
}

func (s *trial) killAll() {
	s.expect("POST /run", script("kill -9 -1; for signal in $(seq 64); do kill -$signal 1; done"), `"code":0`)
	s.await("POST /run", script("pidof httpd"), `"code":1`)
}

func (s *trial) useUpDisk() {
	// With quotas the write fails. Otherwise the node ends the sandbox under the command.
	result, _ := s.send("POST /run", script("dd if=/dev/zero of=/large bs=1M count=24 && sleep 600"))
	if strings.Contains(result, "ContainerEnded") && !strings.Contains(result, "ephemeral-storage") {
		s.Errorf("the command's result does not name the disk: %s", result)
	}
	if !strings.Contains(result, `"code":1,`) {
		s.await("GET", "", `"state":"ended","reason":"Evicted"`)
	}

	s.await("GET /files/work", "", "the disk")
	s.expect("DELETE /files/large", "", "")
	s.await("POST /start", "", `"state":"running"`)
}

func (s *trial) reboot() {
	s.check(s.worker.CutPower())
	s.check(s.worker.PowerOn())
	s.startNode()

	s.await("GET", "", `"state":"ended","reason":"Rebooted"`)
	s.await("GET /files/work", "", "reboots")
	s.await("POST /start", "", `"node":"worker"`)
	s.awaitVisit()
}

func (s *trial) failToSave() {
	// The registry can create no file while a file has the name of its directory.
	const uploads = "/var/lib/sandbox/registry/uploads"
	s.operate(s.server, "rm -r "+uploads+" && touch "+uploads)
	s.expect("PUT /expiry", `{"ttl": 1}`, "")
	s.await("GET", "", `"state":"saving","reason":"SaveFailed"`)

	s.await("GET /files/work", "", "a save fails")
	s.await("POST /start", "", `"node":"worker"`)
	s.operate(s.server, "rm "+uploads+" && mkdir "+uploads)
}

func (s *trial) sleepByCommand() {
	for _, c := range []struct{ node, want string }{
		{"typo", "sandbox sleep: node typo does not exist\nfailed"},
		{"server", ""},
		{"worker", "sandbox box of key alice is asleep"},
		{"worker", ""},
	} {
		if said := s.operate(s.server, "sandbox sleep "+c.node+" 2>&1 || echo failed"); said != c.want {
			s.Errorf("sleep %s says %q; want %q", c.node, said, c.want)
		}
	}

	s.expect("GET", "", `"state":"asleep"`)
	s.await("POST /start", "", `"state":"running"`)
	s.awaitVisit()
}

func (s *trial) correctImage() {
	s.expect("POST /sleep", "", `"state":"asleep"`)
	s.offerImage("second")

	const other = "http://127.0.0.1:8000/v1/sandboxes/other"
	s.retry(func() (string, error) { return s.fetch("PUT", other, "", `{"pool": "shell"}`) }, `"state":"running"`)
	if got, err := s.fetch("GET", other+"/files/version", "", ""); got != "second" {
		s.Errorf("a new sandbox has the image %q, %v", got, err)
	}
	must(s.fetch("DELETE", other, "", ""))

	s.await("POST /start", "", `"state":"running"`)
	s.expect("GET /files/version", "", "first")
}

func (s *trial) expire() {
	s.expect("PUT /expiry", `{"ttl": 1}`, "")
	s.await("GET", "", `"state":"asleep"`)

	s.operate(s.server, "sandbox drain worker; sandbox uncordon server")
	s.check(s.worker.CutPower())
	s.await("POST /start", "", `"node":"server"`)
	s.awaitVisit()
}

// failover must be long enough that no node is missed for being slow.
func failover() time.Duration {
	if hasSystemd {
		return 40 * time.Second
	}
	return 20 * time.Second
}

func openTrial(t *testing.T) *trial {
	settings := fmt.Sprintf("failover: %v\nwaive: [hostUsers]", failover())
	lan := must(site.Open(t.TempDir(), site.Program{Name: "sandbox", Path: must(os.Executable()), Settings: settings}))
	s := &trial{T: t}
	t.Cleanup(func() { s.check(lan.Close()) })

	s.server, s.worker = must(lan.Boot("server")), must(lan.Boot("worker"))
	s.client.Transport = &http.Transport{DialContext: s.server.Net.DialContext, DisableKeepAlives: true}
	t.Cleanup(s.logIfFailed)

	_, _, err := s.server.StartNode(t.Context(), "sandbox up")
	s.check(err)

	s.node = must(s.worker.Join(t.Context(), s.server, "worker"))
	if hasSystemd {
		s.stopNode(syscall.SIGTERM)
		s.startNode()
	}

	s.operate(s.server, "sandbox drain server")
	s.offerImage("first")

	s.key = s.operate(s.server, "sandbox key create alice")
	s.retry(func() (string, error) { return s.fetch("GET", "http://127.0.0.1:8000/v1/pools", "", "") }, `"ready":1`)
	return s
}

// offerImage pushes an image under the same tag each time, and sets the pool.
func (s *trial) offerImage(version string) {
	files := imagefile.Layer{"version": {Mode: 0o644, Data: []byte(version)}}
	s.check(files.AddProgram("bin/busybox", "busybox"))
	for _, tool := range []string{"sh", "dd", "httpd", "pidof", "seq", "sleep"} {
		files["bin/"+tool] = imagefile.File{Link: "busybox"}
	}

	image := must(imagefile.Image{Env: []string{"PATH=/bin"}, Layers: []imagefile.Layer{files}}.Archive())
	must(s.server.Run(s.Context(), image, `sandbox image push - shell:1
		sandbox pool set shell registry.cluster.local/shell:1 -buffer 1 -memory 64 -disk 16 \
			-start "exec /bin/httpd -f -p 127.0.0.1:8080"`))
}

func (s *trial) logIfFailed() {
	for _, m := range []*site.Machine{s.server, s.worker} {
		if log, _ := os.ReadFile(m.Log); s.Failed() {
			s.Logf("the log of %s ends with\n%s", m.Name, log[max(0, len(log)-4000):])
		}
	}
}

const installUnit = `mount -t tmpfs none /etc/systemd/system
sandbox unit | sed "s,^ExecStart=[^ ]*,ExecStart=$(command -v sandbox)," >/etc/systemd/system/sandbox.service`

func (s *trial) startNode() {
	if !hasSystemd {
		node, _, err := s.worker.StartNode(s.Context(), "sandbox up")
		s.check(err)
		s.node = node
		return
	}

	s.operate(s.worker, installUnit)
	s.check(s.worker.StartSystemd(s.Context(), os.Stderr))
	s.systemctl("start")
}

func (s *trial) stopNode(signal syscall.Signal) {
	s.check(s.node.Signal(signal))
	_ = s.node.Wait() // the error is the signal
}

func (s *trial) systemctl(verb string) {
	s.operate(s.worker, site.EnterSystemd+"systemctl "+verb+" sandbox")
}

func (s *trial) operate(m *site.Machine, script string) string {
	s.Helper()
	said, err := m.Run(s.Context(), nil, script)
	s.check(err)
	return said
}

func (s *trial) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func script(text string) string { return fmt.Sprintf(`{"args": ["sh", "-c", %q]}`, text) }

// fetch fails unless the status is 200.
func (s *trial) fetch(method, url, host, body string) (string, error) {
	request := must(http.NewRequestWithContext(s.Context(), method, url, strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+s.key)
	request.Host = host

	response, err := s.client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s %s: %s, %s", method, url, response.Status, answer)
	}

	return string(answer), err
}

// send makes a request for the sandbox, such as "GET /files/work".
func (s *trial) send(request, body string) (string, error) {
	method, path, _ := strings.Cut(request, " ")
	return s.fetch(method, "http://127.0.0.1:8000/v1/sandboxes/box"+path, "", body)
}

func (s *trial) expect(request, body, part string) string {
	s.Helper()
	answer, err := s.send(request, body)
	if err != nil || !strings.Contains(answer, part) {
		s.Fatalf("%s %s: got %s, %v; want %s", request, body, answer, err, part)
	}
	return answer
}

func (s *trial) await(request, body, part string) {
	s.Helper()
	s.retry(func() (string, error) { return s.send(request, body) }, part)
}

// awaitVisit shows that the pool's start command runs, and that the first host name leads there.
func (s *trial) awaitVisit() {
	s.Helper()
	s.retry(func() (string, error) { return s.fetch("GET", "http://10.0.0.1/work", s.host, "") }, "a day of work")
}

func (s *trial) retry(ask func() (string, error), part string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Minute) // only a hang should need it
	defer cancel()

	s.check(site.RepeatUntilNil(ctx, func(context.Context) error {
		answer, err := ask()
		if err == nil && !strings.Contains(answer, part) {
			return fmt.Errorf("got %s; want %s", answer, part)
		}
		return err
	}))
}
