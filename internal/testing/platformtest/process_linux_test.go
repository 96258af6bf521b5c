package platformtest

import (
	"crypto/rand"
	"fmt"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// process is a node as the test sees it.
type process struct {
	t        *testing.T
	settings Settings
	cmd      *exec.Cmd
	client   *rpc.Client
}

// newProcesses returns the founders of a cluster, which do not run yet. Their ports are fixed, since the suite gives
// each test a network namespace.
func newProcesses(t *testing.T, count int) []*process {
	common := Settings{Secret: rand.Text()}
	for i := range count {
		common.Founders = append(common.Founders, fmt.Sprint("n", i))
		common.Join = append(common.Join, fmt.Sprint("127.0.0.1:", 7100+i))
	}

	var all []*process
	for i := range count {
		p := &process{t: t, settings: common}
		p.settings.Name, p.settings.Listen, p.settings.Dir = common.Founders[i], common.Join[i], t.TempDir()
		t.Cleanup(func() {
			p.kill()
			if t.Failed() {
				log, _ := os.ReadFile(p.logFile()) // a node that never started has none
				t.Logf("the end of the log of %s:\n%s", p.settings.Name, log[max(len(log)-4000, 0):])
			}
		})
		all = append(all, p)
	}

	return all
}

func (p *process) logFile() string { return filepath.Join(p.settings.Dir, "log") }

// start runs a command that ends by executing a build of this test, and opens the node.
func (p *process) start(command ...string) {
	p.t.Helper()
	p.launch(command...)
	call[None](p, "Open", p.settings)
}

func (p *process) launch(command ...string) {
	p.t.Helper()
	log, err := os.OpenFile(p.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	check(p.t, err)
	defer log.Close()

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), nodeEnv+"=1"), log
	input, err := cmd.StdinPipe()
	check(p.t, err)
	output, err := cmd.StdoutPipe()
	check(p.t, err)
	check(p.t, cmd.Start())

	p.cmd, p.client = cmd, rpc.NewClient(pipes{output, input})
}

func (p *process) kill() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill() // it may have ended
		_ = p.cmd.Wait()         // reports the signal
		p.cmd = nil
	}
}

func (p *process) stats() raftstore.Stats {
	p.t.Helper()
	return call[raftstore.Stats](p, "Stats", None(false))
}

// call repeats a call of a method of Node until it succeeds. The test fails if the process has ended.
func call[Result any](p *process, method string, argument any) (result Result) {
	p.t.Helper()
	eventually(p.t, func() error {
		err := p.client.Call("Node."+method, argument, &result)
		if _, isOfMethod := err.(rpc.ServerError); err != nil && !isOfMethod { //nolint:errorlint // rpc wraps nothing
			p.t.Fatalf("%s has ended in %s: %v", p.settings.Name, method, err)
		}
		if err != nil {
			return fmt.Errorf("%s on %s: %w", method, p.settings.Name, err)
		}
		return nil
	})
	return result
}

// eventually waits for a condition, with a deadline that only a hang misses.
func eventually(t *testing.T, condition func() error) {
	t.Helper()
	deadline := time.Now().Add(5 * time.Minute)
	for err := condition(); err != nil; err = condition() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// waitForLeader returns the leader of these nodes, once they all follow it.
func waitForLeader(t *testing.T, nodes []*process) (leader *process) {
	t.Helper()
	eventually(t, func() error {
		leader = nil
		known := map[string]bool{}
		for _, p := range nodes {
			stats := p.stats()
			known[stats.Leader] = true
			if stats.Leading {
				leader = p
			}
		}

		if leader == nil || len(known) != 1 {
			return fmt.Errorf("the nodes follow %v", known)
		}
		return nil
	})
	return leader
}

// checkSameData writes a key, and compares the replicas' hashes at that revision.
func checkSameData(t *testing.T, nodes []*process) {
	t.Helper()
	revision := call[raftstore.Revision](nodes[0], "Put", raftstore.KV{Key: "last"})
	want := call[uint64](nodes[0], "Hash", revision)
	for _, p := range nodes[1:] {
		if got := call[uint64](p, "Hash", revision); got != want {
			t.Fatalf("%s has the hash %x, and %s has %x", p.settings.Name, got, nodes[0].settings.Name, want)
		}
	}
}
