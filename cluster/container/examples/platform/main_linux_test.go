package main

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/internal/imagetest"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The test binary is also the node and its keeper.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-test.") {
		main()
		syscall.Exit(0) // os.Exit would take a second with -race
	}
	os.Exit(m.Run())
}

// machine runs the commands of the README.
type machine struct {
	*testing.T
	*box.Box
	addr, dir, token string
}

func newMachines(t *testing.T) (a, b *machine) {
	need.MachinesWithContainers(t)
	need.StaticBusybox(t)
	need.Programs(t, "runc", "skopeo", "curl")

	boot := func(name, addr string) (*machine, *netns.NS) {
		dir := t.TempDir()
		net := must(netns.New())
		t.Cleanup(func() { net.Close() })

		b, err := box.Open(name, net)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { b.Close() })

		m := &machine{t, b, addr, dir, ""}
		m.shell("mount -t tmpfs tmpfs " + dir) // the temporary directory may lie on an overlayfs
		return m, net
	}

	a, netA := boot("a", "10.0.0.1")
	b, netB := boot("b", "10.0.0.2")
	if err := netns.Veth(netA, "eth0", netB, "eth0"); err != nil {
		t.Fatal(err)
	}

	a.shell("ip addr add 10.0.0.1/24 dev eth0")
	b.shell("ip addr add 10.0.0.2/24 dev eth0")
	return a, b
}

func (m *machine) shell(line string) string {
	m.Helper()
	said, err := m.Box.Run("sh", "-c", line)
	if err != nil {
		m.Fatal(line, ": ", err)
	}
	return said
}

func (m *machine) await(line, want string) {
	m.Helper()
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		if said, _ := m.Box.Run("sh", "-c", line); strings.Contains(said, want) {
			return
		} else if time.Since(began) > time.Minute {
			m.Fatalf("%s says %q; want %q", line, said, want)
		}
	}
}

const curl = "curl -q --noproxy '*' -sS -m 120 "

func (m *machine) startNode(args ...string) *box.Process {
	cmd := exec.Command(must(os.Executable()), append(args, "-dir", m.dir, "-listen", m.addr+":7000")...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "PASSWORD=secret", "TOKEN="+m.token), m.Output()
	node, err := m.Start(cmd)
	if err != nil {
		m.Fatal(err)
	}
	m.await(curl+m.addr+"/", "Not Found") // the gateway, which needs the store
	return node
}

// push pushes a web server whose page has its version and the name of its pod.
func (m *machine) push(version string) {
	script := "busybox mkdir /www; echo " + version +
		" $HOSTNAME >/www/index.html; trap exit TERM; busybox httpd -f -p 8080 -h /www & wait"
	archive := imagetest.Archive(m,
		v1.ImageConfig{Env: []string{"PATH=/"}, Cmd: []string{"busybox", "sh", "-c", script}},
		fstest.MapFS{"busybox": {Data: must(os.ReadFile(must(exec.LookPath("busybox")))), Mode: 0o755}})
	m.shell("skopeo --insecure-policy copy -q --dest-tls-verify=false --dest-creds admin:secret docker-archive:" +
		archive + " docker://127.0.0.1:5000/shop:" + version)
}

func TestPushDeployUpdateAndRestart(t *testing.T) {
	scale.Gate(t)

	a, b := newMachines(t)
	a.token = "new"
	a.startNode("-name", "a")
	b.token = a.shell(curl + "-f -u admin:secret -X POST 127.0.0.1:5000/tokens")
	nodeB := b.startNode("-name", "b", "-join", "10.0.0.1:7000")
	const put = curl +
		"-u admin:secret -X PUT 127.0.0.1:5000/apps/shop -d host=shop.example.com -d port=8080 -d replicas=2 -d image=registry.cluster.local/shop:"

	askBothCopies := func(version string) map[string]bool {
		t.Helper()
		pages := map[string]bool{}
		for i := 0; len(pages) < 2 || i < 2; i++ {
			page := a.shell(curl + "-H 'Host: shop.example.com' " + []string{a.addr, b.addr}[i%2])
			pages[page] = true
			if !strings.HasPrefix(page, version+" shop-") || i > 200 {
				t.Fatalf("the pages are %v; want two of %s", pages, version)
			}
		}

		return pages
	}

	var before map[string]bool
	for version, through := range []*machine{a, b} {
		tag := string(rune('1' + version))
		through.push(tag)
		if said := a.shell(put + tag); said != "" {
			t.Fatal(said)
		}
		before = askBothCopies(tag)
	}

	if err := errors.Join(nodeB.Signal(syscall.SIGTERM), nodeB.Wait()); err != nil {
		t.Errorf("the shutdown: %v", err)
	}

	b.startNode("-name", "b", "-join", "10.0.0.1:7000")
	b.shell(put + "2")
	for page := range askBothCopies("2") {
		if !before[page] {
			t.Errorf("after a node's restart %q answers; before, %v", page, before)
		}
	}

	for wrong, want := range map[[2]string]string{
		{"admin:secret", "admin:"}: "wrong password",
		{"=8080", "=http"}:         "invalid syntax",
		{"=2", "=-2"}:              "replicas",
		{"shop.example", "a_b"}:    "hosts",
	} {
		if said := a.shell(strings.Replace(put, wrong[0], wrong[1], 1) + "1"); !strings.Contains(said, want) {
			t.Errorf("%s is answered with %q", wrong[1], said)
		}
	}

	a.shell(strings.Replace(put, "=8080", "=9090", 1) + "2 -m 1 || true") // a port that it never opens
	askBothCopies("2")

	b.shell(curl + "-f -u admin:secret -X DELETE 127.0.0.1:5000/apps/shop")
	for _, m := range []*machine{a, b} {
		m.await(curl+"-H 'Host: shop.example.com' "+m.addr, "Not Found")
		m.await("grep -qsx busybox /proc/[0-9]*/comm || echo none", "none")
	}
}
