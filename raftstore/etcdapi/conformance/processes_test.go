package conformance

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// toolsEnv names a folder with etcdctl, kubectl and kube-apiserver, as `bench/peers/build etcd-tools` builds them.
const toolsEnv = "CLUSTERPARTS_ETCD_TOOLS"

var binDir string

func TestMain(m *testing.M) {
	binDir = must(os.MkdirTemp("", "etcdkv"))
	defer os.RemoveAll(binDir)
	m.Run()
}

var buildEtcdkv = sync.OnceValue(func() string {
	out, err := exec.Command("go", "build", "-C", "..", "-ldflags=-s -w", "-o", binDir, "./etcdkv").CombinedOutput()
	if err != nil {
		panic(fmt.Sprintf("%v: %s", err, out))
	}
	return filepath.Join(binDir, "etcdkv")
})

// process runs until it is killed or the test ends.
type process struct {
	*exec.Cmd
	mu     sync.Mutex
	output bytes.Buffer
}

func startProcess(t *testing.T, program string, args ...string) *process {
	p := &process{Cmd: exec.Command(program, args...)}
	p.Stdout, p.Stderr = p, p
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			text := p.String()
			t.Logf("%s %s:\n%s", program, args, text[max(len(text)-4000, 0):])
		}
	})

	return p
}

func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.Write(b)
}

func (p *process) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.String()
}

func (p *process) kill() {
	p.Process.Kill()
	p.Wait()
}

func (p *process) awaitOutput(t *testing.T, want string) {
	t.Helper()
	eventually(t, want, func() bool { return strings.Contains(p.String(), want) })
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(2 * time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited for: %s", what)
		}
	}
}

// processCluster is three processes of etcdkv.
type processCluster struct {
	t                *testing.T
	dir              string
	peers, endpoints []string
	nodes            [3]*process
	etcd             *clientv3.Client
}

func startProcessCluster(t *testing.T) *processCluster {
	c := &processCluster{t: t, dir: t.TempDir()}
	for range c.nodes {
		c.peers, c.endpoints = append(c.peers, porttest.Addr(t)), append(c.endpoints, "http://"+porttest.Addr(t))
	}

	for i := range c.nodes {
		c.startNode(i)
	}

	c.etcd = connect(t, c.endpoints...)
	must(c.etcd.Get(t.Context(), "k"))
	return c
}

func (c *processCluster) startNode(i int) {
	name := fmt.Sprint("n", i)
	c.nodes[i] = startProcess(c.t, buildEtcdkv(), "serve", "-name", name, "-dir", filepath.Join(c.dir, name),
		"-expect", "3",
		"-listen", c.peers[i], "-join", strings.Join(c.peers, ","),
		"-etcd", strings.TrimPrefix(c.endpoints[i], "http://"),
		"-client-urls", fmt.Sprintf("n0=%s,n1=%s,n2=%s", c.endpoints[0], c.endpoints[1], c.endpoints[2]))
	c.nodes[i].awaitOutput(c.t, "etcd's API at")
}

// findLeader needs all nodes up. It also returns their IDs.
func (c *processCluster) findLeader() (leader int, ids [3]uint64) {
	eventually(c.t, "a leader", func() bool {
		leader = -1
		for i, endpoint := range c.endpoints {
			status := must(c.etcd.Status(c.t.Context(), endpoint))
			ids[i] = status.Header.MemberId
			if status.Leader == ids[i] {
				leader = i
			}
		}
		return leader >= 0
	})

	return leader, ids
}
