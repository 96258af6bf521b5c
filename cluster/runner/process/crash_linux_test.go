package process_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// nodeProgram describes a node that is a process of its own.
type nodeProgram struct {
	Name, Dir, Shared, Listen, Join string
	Failover                        time.Duration
	Network                         cluster.PodNetwork
	EndWithNode, Subreaper          bool
}

func (p nodeProgram) config() cluster.Config {
	cfg := cluster.Config{
		Name: p.Name, Dir: p.Dir, Listen: p.Listen, Failover: p.Failover, PodNetwork: p.Network,
		Run: cluster.Processes{}.Run, Insecure: true,
		Tune: func(parts *cluster.Parts) { // a long Failover would also make a node slow to come back
			parts.LogFileSize, parts.LogFiles, parts.Store.HeartbeatTimeout =
				16<<10, 3, min(parts.Store.HeartbeatTimeout, 500*time.Millisecond)
		},
	}

	if p.Join != "" {
		cfg.Join, cfg.Learner = []string{p.Join}, true
	}
	if os.Getenv("CLUSTERPARTS_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("node", p.Name)
	}

	return cfg
}

// serveAsNode runs until its input ends. It kills itself once for each pod whose Image names a step.
func serveAsNode(args []string) error {
	var program nodeProgram
	if err := json.Unmarshal([]byte(args[0]), &program); err != nil {
		return err
	}

	if program.Subreaper {
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return err
		}
	}

	cfg := program.config()
	cfg.Run = func(ctx context.Context, r cluster.Running) error {
		dieAt := func(step string) {
			if step == r.Image && os.Mkdir(filepath.Join(program.Shared, "died-"+r.Name), 0o755) == nil {
				syscall.Kill(os.Getpid(), syscall.SIGKILL)
				select {}
			}
		}
		defer dieAt("returned")
		return cluster.Processes{EndWithNode: program.EndWithNode}.AfterStep(dieAt).Run(ctx, r)
	}

	n, err := cluster.Open(cfg)
	if err != nil {
		return err
	}

	io.Copy(io.Discard, os.Stdin)
	return n.Close()
}

// crashTest is a cluster on real sockets. The nodes n1, which votes, and n2 are in the test's process, and cordoned.
// The node "victim" is a process that the test kills or stops.
type crashTest struct {
	*realTime
	program nodeProgram
	victim  *exec.Cmd
	session uint64
}

func randomLoopbackAddr() string {
	if loopback.IsSingle() {
		return "127.0.0.1"
	}
	return fmt.Sprintf("127.%d.%d.%d", 248+rand.N(7), rand.N(256), 1+rand.N(254))
}

// openRealNodes opens n1 and n2, and returns the description of a further node.
func (h *realTime) openRealNodes(program nodeProgram) nodeProgram {
	program.Shared = h.dir
	for _, name := range []string{"n1", "n2"} {
		program.Name, program.Dir, program.Listen = name, h.t.TempDir(), randomLoopbackAddr()+":0"
		n := must(cluster.Open(program.config()))(h.t)
		h.t.Cleanup(func() { check(h.t, n.Close()) })
		check(h.t, n.WaitReady(h.limited()))
		if h.n == nil {
			h.n, program.Join = n, n.Addr().String()
		}
	}

	program.Name, program.Dir = "victim", h.t.TempDir()
	program.Listen = fmt.Sprint(randomLoopbackAddr(), ":", porttest.Port(h.t))
	return program
}

// removeAllPods is the end of a test whose pods would outlive their nodes.
func (h *realTime) removeAllPods() {
	h.logEventsOnFailure()
	if h.t.Failed() {
		return
	}

	ctx := h.limited()
	for row, err := range h.n.Sets.All(ctx) {
		check(h.t, err)
		must(h.n.Sets.Delete(ctx, row.Key))(h.t)
	}

	h.eventually("all pods are gone", func() (gone bool) {
		gone = true
		for row, err := range h.n.Pods.All(ctx) {
			check(h.t, err)
			gone = false
			if row.Value.Status.Stop != workload.Delete {
				h.n.Pods.Delete(ctx, row.Key)
			}
		}
		return gone && len(processesUnder(filepath.Dir(h.dir))) == 0
	})
}

func startCrashTest(t *testing.T, program nodeProgram) *crashTest {
	h := &crashTest{realTime: newRealTime(t)}
	program.Network = privateLoopback()
	h.program = h.openRealNodes(program)
	check(t, h.n.Cordon(h.limited(), "n1"))
	check(t, h.n.Cordon(h.limited(), "n2"))
	t.Cleanup(h.killVictim)
	h.startVictim()
	return h
}

func (h *crashTest) startVictim() {
	h.t.Helper()
	h.victim = exec.Command(testBinary(h.t), "as-node", string(must(json.Marshal(h.program))(h.t)))
	h.victim.Stderr = os.Stderr
	must(h.victim.StdinPipe())(h.t)
	check(h.t, h.victim.Start())
	h.awaitNewSession()
}

func (h *crashTest) awaitNewSession() {
	h.t.Helper()
	ctx, old := h.limited(), h.session
	h.eventually("the victim is up", func() bool {
		row, _ := h.n.Nodes.Get(ctx, "victim")
		h.session = row.Value.Status.Session
		return h.session > old && row.Value.Status.State == cluster.Up
	})
}

func (h *crashTest) killVictim() {
	if h.victim != nil {
		h.victim.Process.Kill()
		h.victim.Wait()
	}
}

// noFailover is longer than any test.
const noFailover = time.Hour

func TestProcessesSurviveKillOfTheirNode(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	h := startCrashTest(t, nodeProgram{Failover: noFailover})
	defer h.removeAllPods()

	h.rollOut("default/web", webProcesses(t, 3, "v1"))
	askPods := func() (answers []string) {
		for _, p := range must(h.n.Sets.Pods(h.limited(), "default/web"))(t) {
			page := must(fetchPage(dialDirectly, p.Status.Addrs[0].String()+":8080"))(t)
			answers = append(answers, fmt.Sprint(p.Name, ": ", page, ", restarts: ", p.Status.Restarts))
		}
		return answers
	}

	const waits = `echo $$ >>$SHARED/$POD_NAME; until [ -e $SHARED/go-$POD_NAME ]; do sleep 0.02; done;`
	h.putPod("ends-meanwhile", shellJob(waits+`seq 50000; exit 9`))
	h.putPod("ends-later", shellJob(waits+`exit 11`))
	h.putPod("deleted",
		shellPod(`echo $$ >>$SHARED/deleted; trap 'echo TERM >$SHARED/signal; exit' TERM; sleep 600 & wait`))
	h.putPod("moved", shellPod(`echo $$ >>$SHARED/moved; exec sleep 600`))

	pids := map[string]int{}
	for _, name := range []string{"ends-meanwhile", "ends-later", "deleted", "moved"} {
		pids[name] = h.awaitPIDs(name, 1)[0]
	}

	before := askPods()

	h.killVictim()
	if away := askPods(); len(before) != 3 || !slices.Equal(away, before) {
		t.Errorf("without the node's program %q answer; before, %q", away, before)
	}

	h.touchShared("go-ends-meanwhile")
	h.awaitDeath(pids["ends-meanwhile"])
	h.deletePod("deleted")
	check(t, h.n.Uncordon(h.limited(), "n2"))
	check(t, h.n.Cordon(h.limited(), "victim"))
	moved := h.awaitPod("moved", "exists", func(workload.Pod) bool { return true })
	must(h.n.Pods.Release(h.limited(), &moved, "the test moves it"))(t)

	h.startVictim()
	copies := h.awaitPIDs("moved", 2)
	h.awaitRemoval("deleted")
	h.awaitDeath(pids["deleted"], pids["moved"])
	if !isProcessAlive(copies[1]) || !slices.Equal(h.sharedLines("signal"), []string{"TERM"}) {
		t.Errorf("the new copy lives: %v; the deleted pod got %q", isProcessAlive(copies[1]), h.sharedLines("signal"))
	}

	h.touchShared("go-ends-later")
	for name, code := range map[string]int{"ends-meanwhile": 9, "ends-later": 11} {
		if exit, runs := h.awaitExit(name), h.sharedLines(name); exit.Code != code || len(runs) != 1 {
			t.Errorf("%s ended with %+v after the runs %v", name, exit, runs)
		}
	}

	if after := askPods(); !slices.Equal(after, before) {
		t.Errorf("after the restart %q answer; before, %q", after, before)
	}

	log := h.readLog("ends-meanwhile") // it had outgrown its three files of 16 KiB
	if first, last := expectSequence(t, log); last != 50000 || len(log) > 48<<10 || len(log) < 31<<10 {
		t.Errorf("its log has %d bytes, the lines %d to %d", len(log), first, last)
	}
}

// Wherever the node process dies, a job runs once, and its exit status arrives.
func TestKillOfTheNodeAtEachStep(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	h := startCrashTest(t, nodeProgram{Failover: noFailover})
	defer h.removeAllPods()

	for _, atMostOne := range []bool{false, true} {
		for _, step := range []string{
			"prepared", "forked", "identified", "recorded", "armed", "released", "ended", "returned",
		} {
			name := fmt.Sprint(step, "-", atMostOne)
			job := shellJob(
				`until [ -e $SHARED/go-$POD_NAME ]; do sleep 0.02; done; echo $$ >>$SHARED/$POD_NAME; exit 5`,
			)
			job.Image, job.AtMostOne = step, atMostOne
			if step != "released" { // so that a process which slips the gate is counted
				h.touchShared("go-" + name)
			}

			h.putPod(name, job)
			h.awaitDeath(h.victim.Process.Pid)
			h.killVictim()
			h.startVictim()

			if step == "released" {
				h.awaitReady(name)
				h.touchShared("go-" + name)
			}

			exit := h.awaitExit(name)
			h.eventually("no process is left", func() bool { return len(processesUnder(h.program.Dir)) == 0 })
			if runs := h.sharedLines(name); exit.Code != 5 || len(runs) != 1 {
				t.Errorf("%s: it ended with %+v after the runs %v", name, exit, runs)
			}
		}
	}
}

func TestWholePodDiesWithItsNode(t *testing.T) {
	t.Parallel()
	h := startCrashTest(t, nodeProgram{Failover: noFailover, EndWithNode: true})
	defer h.removeAllPods()

	const script = `trap '' TERM; sleep 600 & echo $! >>$SHARED/$POD_NAME; echo $$ >>$SHARED/$POD_NAME; wait`
	plain, leader := shellJob(script), shellJob(script)
	leader.Command = append([]string{"setsid"}, leader.Command...) // it leaves the group of its shim
	plain.Grace, leader.Grace = time.Millisecond, time.Millisecond
	h.putPod("plain", plain)
	h.putPod("leader", leader)
	pids := append(h.awaitPIDs("plain", 2), h.awaitPIDs("leader", 2)...)
	h.killVictim()
	h.awaitDeath(pids...)
	h.eventually("no shim is left", func() bool { return len(processesUnder(h.program.Dir)) == 0 })
	h.startVictim()
	h.awaitPIDs("plain", 4) // they have not failed, so they run again
	h.awaitPIDs("leader", 4)
}

// lockingPod holds a lock, with a child, and notes if it could not get it. It ignores SIGTERM.
func lockingPod() workload.Pod {
	p := shellPod(`trap '' TERM; exec 9>>$SHARED/lock; flock -n 9 || echo $NODE_NAME >>$SHARED/overlap
		sleep 600 & echo $NODE_NAME $$ >>$SHARED/starts; wait`)
	p.AtMostOne, p.Grace = true, time.Hour
	return p
}

// awaitHolder waits until the locking pod runs on a node that is wanted, and returns that node and the pod's pid.
func (h *realTime) awaitHolder(wanted func(node string) bool) (node string, pid int) {
	h.t.Helper()
	h.eventually("the pod runs on another node", func() bool {
		starts := h.sharedLines("starts")
		if len(starts) == 0 {
			return false
		}
		fmt.Sscan(starts[len(starts)-1], &node, &pid)
		return wanted(node) && isProcessAlive(pid)
	})

	if overlap := h.sharedLines("overlap"); len(overlap) > 0 {
		h.t.Fatalf("a second copy has started on %v; starts: %q", overlap, h.sharedLines("starts"))
	}

	return node, pid
}

func TestAtMostOneProcessWhenItsNodeIsKilledOrStopped(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for name, signal := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "stopped": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const failover = 4 * time.Second
			h := startCrashTest(t, nodeProgram{Failover: failover})
			defer h.logEventsOnFailure()

			h.putPod("only", lockingPod())
			h.eventually("a copy lives longer than one lease, since its watchdog is fed", func() bool {
				_, pid := h.awaitHolder(func(node string) bool { return node == "victim" })
				if signal == syscall.SIGSTOP {
					time.Sleep(failover / 2)
				}
				return isProcessAlive(pid)
			})

			check(t, h.victim.Process.Signal(signal))
			check(t, h.n.Uncordon(h.limited(), "n2"))
			h.awaitHolder(func(node string) bool { return node == "n2" })
			check(t, h.n.Cordon(h.limited(), "victim"))

			if signal == syscall.SIGSTOP {
				check(t, h.victim.Process.Signal(syscall.SIGCONT))
				h.awaitNewSession()
			} else {
				h.killVictim()
				h.startVictim()
			}

			h.eventually("the victim has cleared the pod away", func() bool {
				return len(must(os.ReadDir(filepath.Join(h.program.Dir, "pods")))(t)) == 0
			})

			h.awaitHolder(func(node string) bool { return node == "n2" })
		})
	}
}

func TestProcessesShareTheirNodesAddress(t *testing.T) {
	scale.Gate(t)
	loopbacktest.NeedAll(t)
	t.Parallel()
	h := newRealTime(t)
	h.openRealNodes(nodeProgram{
		Failover: noFailover,
		Network:  cluster.PodNetwork{Mode: cluster.SharedAddress, Services: privateLoopback().Services},
	})
	defer h.removeAllPods()

	h.rollOut("default/web", webProcesses(t, 4, "v1"))
	var pages []string
	for _, p := range must(h.n.Sets.Pods(h.limited(), "default/web"))(t) {
		node := must(h.n.Nodes.Get(h.limited(), p.Status.Node))(t).Value.Status.Addr.Addr()
		if len(p.Status.Ports) != 1 || p.Status.Ports[0] < 20000 || p.Status.Addrs[0] != node {
			t.Fatalf("%s on %v has %v and %v", p.Name, node, p.Status.Addrs, p.Status.Ports)
		}
		pages = append(pages, must(fetchPage(dialDirectly, fmt.Sprint(node, ":", p.Status.Ports[0])))(t))
	}

	slices.Sort(pages)
	if len(slices.Compact(pages)) != 4 {
		t.Fatalf("the four pods answer with %q", pages)
	}

	service := webService()
	service.Ports = []clusterparts.ServicePort{
		{Name: "by-name", Port: 8001, TargetName: "http"},
		{Name: "by-number", Port: 8002, TargetPort: 8080},
	}
	check(t, h.n.WaitRevision(h.limited(), must(h.n.Services.Put(h.limited(), "default/web", service))(t)))

	vip := must(h.n.Services.Get(h.limited(), "default/web"))(t).Value.VIPs[0].String()
	for _, address := range []string{vip + ":8001", vip + ":8002", "web.default:by-name", "web.default:8002"} {
		dial, unseen := dialDirectly, slices.Clone(pages)
		if strings.HasPrefix(address, "web") {
			dial = h.n.Dialer.DialContext
		}
		h.eventually("all pods answer at "+address, func() bool {
			page := must(fetchPage(dial, address))(t)
			unseen = slices.DeleteFunc(unseen, func(p string) bool { return p == page })
			return len(unseen) == 0
		})
	}
}

// A subreaper gets orphans as process 1 does.
func TestNodeThatAdoptsOrphansLeavesNoZombies(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	h := startCrashTest(t, nodeProgram{Failover: noFailover, Subreaper: true})
	defer h.removeAllPods()

	children := func() (pids []int) {
		stats, _ := filepath.Glob("/proc/[0-9]*")
		for _, dir := range stats {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			if stat := processStat(pid); len(stat) > 1 && stat[1] == strconv.Itoa(h.victim.Process.Pid) {
				pids = append(pids, pid)
			}
		}
		return pids
	}

	p := shellJob(`(sh -c 'echo $$ >>$SHARED/orphan' &); setsid sleep 600 & exec sleep 600`)
	p.AtMostOne = true
	p.Readiness = &workload.Probe{
		Command: shellPod(`sleep 600 & echo $! >>$SHARED/probes; wait`).Command,
		Timeout: 200 * time.Millisecond,
	}
	h.putPod("p", p)

	for _, pid := range []int{h.awaitPIDs("orphan", 1)[0], h.awaitPIDs("probes", 1)[0]} {
		h.eventually("an orphan of a running pod is reaped", func() bool { return len(processStat(pid)) == 0 })
	}

	h.deletePod("p")
	h.awaitRemoval("p")
	if len(children()) > 0 {
		t.Errorf("the node still has the children %v", children())
	}
}
