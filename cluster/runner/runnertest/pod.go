package runnertest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	lease = 2 * time.Second
	// quietTime is how long something must not happen. On a busy machine that lets a fault pass, and never fails a good
	// runner.
	quietTime = 300 * time.Millisecond
)

// pod is one pod with the node around it.
type pod struct {
	*testing.T
	cfg    Config
	row    workload.Pod
	shared sharedDir
	logs   *podlog.Logs
	node   *podrun.Node

	mu       sync.Mutex
	promised time.Time     // the latest result of GoneBy
	lost     bool          // the node has no lease
	stalled  chan struct{} // GoneBy does not return before it is closed; nil unless the node has stalled
}

func newPod(t *testing.T, cfg Config) *pod {
	p := &pod{
		T:      t,
		cfg:    cfg,
		shared: sharedDir(t.TempDir()),
		logs:   &podlog.Logs{Root: poddir.Root(t.TempDir()), FileSize: 1 << 20, Files: 2},
	}

	p.node = &podrun.Node{
		Network: clusterparts.SystemNetwork{}, GoneBy: p.goneBy, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		ReportMetric: func(context.Context, workload.Pod, string, float64) error { return nil },
	}
	p.row = workload.Pod{
		Namespace: "runnertest", Name: "pod-" + strings.ToLower(rand.Text()[:10]), Command: p.shell(script),
		Annotations: map[string]string{sharedKey: string(p.shared)}, Grace: time.Hour,
		Status: workload.PodStatus{
			Node:      "n1",
			Placement: 1,
			Phase:     workload.Starting,
			Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})},
		},
	}
	if cfg.Adapt != nil {
		cfg.Adapt(&p.row, string(p.shared))
	}

	p.check(os.Chmod(string(p.shared), 0o777)) // the pod may be another user's
	p.check(p.logs.Root.Record(&p.row))
	p.touch(fileRun)

	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the pod's log: %q", p.log())
		}
	})

	return p
}

// shell returns a command that runs a script in the shared directory.
func (p *pod) shell(script string) []string {
	return []string{"sh", "-c", "cd '" + strings.ReplaceAll(string(p.shared), "'", `'\''`) + "' || exit\n" + script}
}

func (p *pod) goneBy() time.Time {
	p.mu.Lock()
	stalled, lost := p.stalled, p.lost
	if !lost {
		p.promised = time.Now().Add(lease * 5 / 4)
	}

	promised := p.promised
	p.mu.Unlock()
	if stalled != nil {
		<-stalled
	}
	if lost {
		return time.Time{}
	}

	return promised
}

func (p *pod) lastPromise() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.promised
}

func (p *pod) setLease(held bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lost = !held
}

// stall returns the last time that the runner was promised. The node wakes without a lease.
func (p *pod) stall() (promised time.Time, wake func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	stalled := make(chan struct{})
	p.stalled, p.lost, wake = stalled, true, sync.OnceFunc(func() { close(stalled) })
	p.Cleanup(wake)
	return p.promised, wake
}

// call is one call of the runner.
type call struct {
	pod      *pod
	ctx      context.Context
	running  runner.Running
	agent    *podrun.Run
	stop     context.CancelCauseFunc
	kill     func()
	returned chan struct{}
	err      error // once returned is closed
}

func (p *pod) prepare(resumed bool) *call {
	kill, key := make(chan struct{}), p.row.Key()
	c := &call{pod: p, kill: sync.OnceFunc(func() { close(kill) }), returned: make(chan struct{})}
	c.ctx, c.stop = context.WithCancelCause(context.Background())
	c.running = runner.Running{
		Pod:         p.row,
		Resumed:     resumed,
		Kill:        kill,
		Fence:       p.row.PlacementFence(),
		Dir:         p.logs.Root.Work(key),
		StateDir:    p.logs.Root.Of(key),
		PodStateDir: p.logs.Root.Of(key),
		Network:     p.node.Network,
		Lease:       lease,
	}

	c.agent = p.node.Begin(c.ctx, &c.running, p.logs.Writer(&p.row))
	return c
}

func (c *call) begin() *call {
	run := c.pod.cfg.Run
	go func() {
		defer close(c.returned)
		defer c.agent.End()
		c.err = retry.CatchPanic(func() error { return run(c.ctx, c.running) })
	}()

	c.pod.Cleanup(func() {
		c.stop(context.Canceled)
		c.kill()
		_ = os.Remove(c.pod.shared.path(fileRun)) // an earlier cleanup may have
		_ = c.wait()
	})

	return c
}

func (c *call) hasReturned() bool { return chans.IsClosed(c.returned) }

func (c *call) wait() error {
	c.pod.Helper()
	c.pod.await("Run returns", c.hasReturned)
	return c.err
}

func (c *call) closeNode() error {
	c.pod.Helper()
	c.stop(runner.ErrNodeClosed)
	c.kill()
	return c.wait()
}

func (c *call) probe(ctx context.Context, probe workload.Probe) error {
	return c.agent.Probe(ctx, &c.running, &probe, runner.ProbeTCP)
}

// start returns when the pod runs.
func (p *pod) start() *call {
	p.Helper()
	c := p.prepare(false).begin()
	p.touch(filePing)
	p.await("the pod starts", func() bool { return !p.shared.has(filePing) || c.hasReturned() })
	if c.hasReturned() {
		p.Fatalf("Run has returned before the pod has ended: %v", c.err)
	}
	return c
}

// startAndDetach leaves the pod running, for the runner of the next node process.
func (p *pod) startAndDetach() {
	p.Helper()
	c := p.start()
	if err := c.closeNode(); !errors.Is(err, runner.ErrDetached) {
		p.Fatalf("the node is closed, and Run returns %v; want ErrDetached", err)
	}

	if !c.agent.MayDetach() {
		p.Error("Run has said EndsWithNode, and then detaches")
	}

	p.awaitAlive("a detached pod runs on")
	if p.shared.has(fileStopping) {
		p.Error("a detached pod has been asked to stop")
	}

	p.reopen()
}

func (p *pod) reopen() {
	if p.cfg.Reopen != nil {
		p.cfg.Run = p.cfg.Reopen(p.T)
	}
}

func (p *pod) check(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func (p *pod) touch(name string)  { p.check(p.shared.appendLine(name)) }
func (p *pod) remove(name string) { p.check(os.Remove(p.shared.path(name))) }

func (p *pod) log() string {
	var text strings.Builder
	_ = p.logs.CopyLog(&text, &p.row) // the test then shows what it has got
	return text.String()
}

func (p *pod) limited() context.Context {
	ctx, cancel := context.WithTimeout(p.Context(), p.cfg.Patience)
	p.Cleanup(cancel)
	return ctx
}

func (p *pod) await(rule string, holds func() bool) {
	p.Helper()
	for began := time.Now(); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Since(began) > p.cfg.Patience {
			p.Fatalf("not within %v: %s", p.cfg.Patience, rule)
		}
	}
}

func (p *pod) awaitFile(name, rule string) {
	p.Helper()
	p.await(rule, func() bool { return p.shared.has(name) })
}

func (p *pod) awaitLog(text string) {
	p.Helper()
	p.await(fmt.Sprintf("the pod's log has %q", text), func() bool { return strings.Contains(p.log(), text) })
}

func (p *pod) awaitAlive(rule string) {
	p.Helper()
	p.touch(filePing)
	p.await(rule, func() bool { return !p.shared.has(filePing) })
}

func (p *pod) isQuiet() bool {
	p.touch(filePing)
	time.Sleep(quietTime)
	return p.shared.has(filePing)
}

func (p *pod) awaitGone(rule string) {
	p.Helper()
	p.await(rule, p.isQuiet)
}

// expectGone asks twice, since the last rm of a killed script may still be on its way.
func (p *pod) expectGone(after string) {
	p.Helper()
	for range 2 {
		if p.isQuiet() {
			return
		}
	}
	p.Errorf("%s, and the pod runs", after)
}

func (p *pod) starts() int {
	lines, _ := os.ReadFile(p.shared.path(fileStarts)) // there is none before the first
	return len(lines)
}

func (p *pod) expectStarts(want int) {
	p.Helper()
	if got := p.starts(); got != want {
		p.Errorf("the pod was started %d times; want %d", got, want)
	}
}

func (p *pod) expectAttached(err error) {
	p.Helper()
	if errors.Is(err, runner.ErrDetached) {
		p.Error("Run returns ErrDetached for a pod that must end")
	}
}

func (p *pod) expectFailure(err error) {
	p.Helper()
	if coded := interface{ ExitCode() int }(nil); !errors.As(err, &coded) || coded.ExitCode() != failureCode {
		p.Errorf("the pod has exited with %d, and Run returns %v; want an error with that ExitCode", failureCode, err)
	}
}
