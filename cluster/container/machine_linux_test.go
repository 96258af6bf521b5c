package container_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/nfs"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/scheduler"
	"golang.org/x/sys/unix"
)

var (
	patience = flag.Duration("patience", 2*time.Minute, "how long a test waits for what must happen")
	interval = flag.Duration("interval", 10*time.Millisecond,
		"how often it looks; an emulated CPU needs more, or has no time for anything else")
	runtimes = flag.String("runtimes", "",
		"the OCI runtimes to test on, such as crun,runc; default: crun, and for a few tests runc too")
	podCount = flag.Int("pods", 0, "how many pods TestKilledAtEachStep and TestNoDescriptorIsLeft run; default: a few")
)

// nodeSettings are what a test can choose of the node's program.
type nodeSettings struct {
	Dir, Listen  string
	Runtime      container.Config
	Mode         state.NetworkMode
	WithoutAddon bool
	WithRegistry bool
	OwnNetNS     bool   // the node makes all network namespaces, as for a runner that calls Runtime.Run
	Summaries    string // a socket for serveSummaries
	LogFileSize  int64
	Waive        []string
	// WatchesRoom lets the node evict pods. It is also how long the node keeps the condition of a shortage.
	WatchesRoom time.Duration
	ResolvConf  string // in place of the machine's; default: the node forwards no query
	Devices     *deviceSettings
}

// runNode is the node's program. It ends in order on SIGTERM.
func runNode() {
	ctx, _ := signal.NotifyContext(context.Background(), unix.SIGTERM)
	var s nodeSettings
	check(json.Unmarshal([]byte(os.Getenv(nodeEnv)), &s))

	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	cfg := cluster.Config{
		Name:       "n1",
		Dir:        s.Dir + "/node",
		Listen:     s.Listen,
		Insecure:   true,
		Run:        cluster.Processes{}.Run,
		PodNetwork: cluster.PodNetwork{Mode: s.Mode},
		Waive:      s.Waive,
		Failover:   cmp.Or(s.WatchesRoom, 5*time.Minute),
		Logger:     log,
		Tune: func(p *cluster.Parts) {
			p.Forward = nil
			if p.Store != nil {
				p.Store.SkipSurvivorWait = true
			}
			if s.WatchesRoom == 0 {
				p.Pressure = nil
			}
			if s.ResolvConf != "" {
				p.Forward = &dns.ForwardConfig{ResolvConf: s.ResolvConf}
			}
			if s.LogFileSize > 0 {
				p.LogFileSize, p.LogFiles = s.LogFileSize, 100
			}
		},
	}

	s.Runtime.Logger = log
	deviceAddons := s.Devices.addTo(&s.Runtime)
	if !s.WithoutAddon {
		rt := must(container.Open(s.Runtime))
		defer func() { check(rt.Close()) }()
		cfg.Addons = []cluster.Addon{rt.Addon(), nfs.Addon()}
		if s.OwnNetNS {
			cfg.Addons[0].NewNetNS = nil
		}
		cfg.Addons = append(cfg.Addons, deviceAddons...)

		if s.WithRegistry {
			images := must(registry.Open(registry.Config{Dir: s.Dir + "/registry", Images: rt.Images(), Logger: log}))
			cfg.Addons = append(cfg.Addons, images.Addon())
		}
	}

	node := must(cluster.Open(cfg))
	if s.Summaries != "" {
		go serveSummaries(node, s.Summaries)
	}

	<-ctx.Done()
	check(node.Close())
}

// machine has a node in a process of its own, and a client of it. One exists at a time.
type machine struct {
	*testing.T
	*remote.Client
	nodeSettings
	env     []string
	program string              // of the node; default: the tests'
	user    *syscall.Credential // of the node's program; default: the tests'
	process *exec.Cmd
	ended   chan struct{}
	unmount func() // of a disk in Dir, once the node has ended; may be nil
}

// needIsolation ends a test unless it runs in namespaces of its own, and has these programs.
func needIsolation(t *testing.T, tools ...string) {
	need.Namespaces(t, isolationError)
	need.Programs(t, tools...)
}

// require ends a test that needs more than its user has. In CI that is allowed only for the users of TestOrdinaryUser.
func (m *machine) require(has bool, what string) {
	m.Helper()
	if !has && os.Getenv(userEnv) == "" {
		need.Missing(m.T, "%s", what)
	} else if !has {
		m.Skip("it needs", what)
	}
}

// onEachRuntime calls test with a machine that has the image busybox, and whose node is not started yet.
func onEachRuntime(t *testing.T, test func(m *machine)) {
	onRuntimes(t, cmp.Or(*runtimes, "crun"), test)
}

// onBothRuntimes is for the few tests that show runc in the gate.
func onBothRuntimes(t *testing.T, test func(m *machine)) {
	onRuntimes(t, cmp.Or(*runtimes, scale.ForRace("crun,runc", "crun")), test)
}

func onRuntimes(t *testing.T, programs string, test func(m *machine)) {
	for program := range strings.SplitSeq(programs, ",") {
		t.Run(program, func(t *testing.T) { test(newMachine(t, program)) })
	}
}

// newMachine checks at the test's end that nothing is left once the pods are deleted.
func newMachine(t *testing.T, program string) *machine {
	needIsolation(t, program)
	need.StaticBusybox(t)
	m := &machine{
		T:            t,
		nodeSettings: nodeSettings{Dir: must(os.MkdirTemp("", "")), Listen: "127.0.0.1:7000", Mode: cluster.Loopback},
	}
	m.Runtime = container.Config{Dir: m.Dir + "/containers", Program: program, Cgroup: os.Getenv(cgroupEnv)}
	check(errors.Join(os.Chmod(m.Dir, 0o755), os.Mkdir(m.Dir+"/traps", 0o700), os.Mkdir(m.Dir+"/shared", 0o700),
		os.Chmod(m.Dir+"/shared", 0o777)))
	m.load(archiveOf(busybox, ""))

	before := takeStock()
	t.Cleanup(func() {
		defer m.clear(before)
		if m.process != nil && !t.Failed() {
			m.deleteAll()
			m.stop(unix.SIGTERM)
		}
		if !t.Failed() {
			m.wantNone("pods/*", "runtimes/*/[^.]*-*", "images/leases/*")
		}
		if m.unmount != nil {
			m.unmount()
		}
		if !t.Failed() {
			m.wantStock(before)
		}
	})

	return m
}

// load imports an archive while the node does not run.
func (m *machine) load(archive []byte) {
	store := must(image.Open(image.Config{Dir: m.Runtime.Dir + "/images"}))
	defer store.Close()
	must(store.Import(context.Background(), bytes.NewReader(archive), image.ImportOptions{}))
}

// start starts the node's program, also once more.
func (m *machine) start() {
	log := must(os.OpenFile(m.Dir+"/node.log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
	defer log.Close()

	cmd, ended := inRole("node"), make(chan struct{})
	cmd.Path = cmp.Or(m.program, cmd.Path)
	cmd.Env = slices.Concat(cmd.Env, m.env, []string{
		nodeEnv + "=" + string(must(json.Marshal(m.nodeSettings))),
		trapsEnv + "=" + m.Dir + "/traps",
	})
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Credential = log, log, m.user
	check(cmd.Start())
	go func() { cmd.Wait(); close(ended) }()

	m.process, m.ended = cmd, ended
	if m.Client != nil {
		m.Close()
	}

	m.await("the node's port", func() bool { return hasListener(m.Listen) || m.hasEnded() })
	m.Client = must(remote.Open(client.Config{Servers: []string{m.Listen}}))

	ctx := commandPod{machine: m}.ctx // it ends with the node
	m.await("the node", func() bool { _, err := m.Nodes.Get(ctx(), "n1"); return err == nil || m.hasEnded() })
}

func (m *machine) hasEnded() bool {
	select {
	case <-m.ended:
		return true
	default:
		return false
	}
}

func (m *machine) stop(signal unix.Signal) {
	m.Helper()
	m.process.Process.Signal(signal)
	m.await("the end of the node's program", m.hasEnded)
	if signal == unix.SIGTERM && !m.process.ProcessState.Success() {
		m.Error("the node's program has ended with", m.process.ProcessState)
	}
}

// clear keeps a failed test from failing the next.
func (m *machine) clear(before stock) {
	if m.Client != nil {
		m.Close()
	}

	if m.Failed() {
		for _, name := range []string{"node.log", "containers/keeper.log"} {
			text, _ := os.ReadFile(m.Dir + "/" + name)
			m.Logf("%s ends with:\n%s", name, text[max(len(text)-3000, 0):])
		}

		for pid, command := range listProcesses() { // of the tests' own PID namespace
			if !slices.Contains(before, fmt.Sprint("process ", pid, " ", command)) {
				unix.Kill(pid, unix.SIGKILL)
			}
		}

		for began := time.Now(); destroyCgroups() != nil && time.Since(began) < 5*time.Second; {
			time.Sleep(10 * time.Millisecond)
		}
	}

	os.RemoveAll(m.Dir)
}

func (m *machine) await(what string, holds func() bool) {
	m.Helper()
	m.awaitNil(func() error {
		if !holds() {
			return errors.New("waited in vain for " + what)
		}
		return nil
	})
}

func (m *machine) awaitNil(try func() error) {
	m.Helper()
	for began := time.Now(); ; time.Sleep(*interval) {
		if err := try(); err == nil {
			return
		} else if time.Since(began) > *patience {
			m.Fatal(err)
		}
	}
}

// ctx also lasts through the test's cleanup.
func (m *machine) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), *patience)
	time.AfterFunc(*patience, cancel)
	return ctx
}

func (m *machine) ok(_ any, err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// put runs a script in a pod, which by default has busybox, ends on SIGTERM if it waits, and is not restarted. It has
// the directory m.shared() as /shared.
func (m *machine) put(name, script string, p workload.Pod) {
	m.Helper()
	m.ok(m.Pods.Put(m.ctx(), "default/"+name, m.complete(script, p)))
}

// place is for a node that was started again: its scheduler may wait until the lease of the last leader has ended.
func (m *machine) place(name string) {
	// It may be placed already.
	m.Pods.Bind(m.ctx(), scheduler.Placement{Pod: scheduler.PodRef{Namespace: "default", Name: name}, Node: "n1"})
}

func (m *machine) complete(script string, p workload.Pod) workload.Pod {
	if p.Image == "" {
		p.Image = busybox
	}
	if p.Restart == "" {
		p.Restart = workload.Never
	}
	if script != "" {
		p.Command = shell(script)
	}

	p.Volumes = append(slices.Clip(p.Volumes), workload.Volume{Name: "shared", HostPath: m.shared("")})
	p.Mounts = append(slices.Clip(p.Mounts), workload.Mount{Volume: "shared", Path: "/shared"})
	return p
}

// idle is the end of a script that runs until it is stopped.
const idle = "\nsleep 3600 & wait"

// shell returns the command for a script, which may call "await FILE" to wait for the test's touch.
func shell(script string) []string {
	prelude := fmt.Sprintf("trap exit TERM; await() { until [ -e /shared/$1 ]; do sleep %g; done; }\n",
		2*interval.Seconds())
	return []string{"sh", "-c", prelude + strings.ReplaceAll(script, "$(", "$$(")}
}

func (m *machine) shared(name string) string { return filepath.Join(m.Dir, "shared", name) }

func (m *machine) touch(name string) { check(os.WriteFile(m.shared(name), nil, 0o644)) }

func (m *machine) awaitFile(name string) {
	m.Helper()
	m.awaitNil(func() error { _, err := os.Stat(m.shared(name)); return err })
}

func (m *machine) awaitPod(name string, holds func(workload.PodStatus) bool) (s workload.PodStatus) {
	m.Helper()
	m.awaitNil(func() error {
		row, err := m.Pods.Get(m.ctx(), "default/"+name)
		s = row.Value.Status
		if err != nil || holds(s) {
			return err
		}

		err = fmt.Errorf("pod %s has the status %s", name, must(json.Marshal(s)))
		if row.Value.Finished() {
			m.Fatalf("%v, and the log\n%s", err, m.log(name))
		}

		return err
	})

	return s
}

func isReady(s workload.PodStatus) bool      { return s.Ready }
func hasSucceeded(s workload.PodStatus) bool { return s.Phase == workload.Succeeded }
func hasFailed(s workload.PodStatus) bool    { return s.Phase == workload.Failed }

func says(text string) func(workload.PodStatus) bool {
	return func(s workload.PodStatus) bool {
		return strings.Contains(s.Message, text) || s.Exit != nil && strings.Contains(s.Exit.Message, text)
	}
}

func (m *machine) log(name string) string { return m.logWith(name, cluster.LogOptions{}) }

func (m *machine) logWith(name string, o cluster.LogOptions) string {
	m.Helper()
	log, err := m.Logs(m.ctx(), "default/"+name, o)
	m.ok(nil, err)
	defer log.Close()
	text, err := io.ReadAll(log)
	m.ok(nil, err)
	return string(text)
}

func (m *machine) awaitLog(name, want string) {
	m.Helper()
	m.awaitNil(func() error {
		if got := m.log(name); got != want {
			return fmt.Errorf("the log of %s is %q; want %q", name, got, want)
		}
		return nil
	})
}

// run waits for the success of a script, and compares its output.
func (m *machine) run(name, script string, p workload.Pod, want string) {
	m.Helper()
	m.put(name, script, p)
	m.awaitPod(name, hasSucceeded)
	m.equal("the log of "+name, m.log(name), want)
}

// exec returns the output of a script in a pod's main container.
func (m *machine) exec(name, script string) string {
	m.Helper()
	return m.execIn(name, "", script)
}

func (m *machine) execIn(name, container, script string) string {
	m.Helper()
	var out bytes.Buffer

	err := m.Exec(m.ctx(), "default/"+name, cluster.ExecOptions{
		Container: container,
		Command:   []string{"sh", "-c", script},
		Stdout:    &out,
		Stderr:    &out,
	})
	if err != nil {
		m.Fatalf("%s: %v\n%s", script, err, &out)
	}

	return out.String()
}

func (m *machine) equal(what string, got, want any) {
	m.Helper()
	if got != want {
		m.Errorf("%s is %#v; want %#v", what, got, want)
	}
}

func (m *machine) remove(name string) {
	m.Helper()
	m.ok(m.Pods.Delete(m.ctx(), "default/"+name))
	m.awaitGone(name)
}

func (m *machine) awaitGone(name string) {
	m.Helper()
	m.awaitNil(func() error {
		row, err := m.Pods.Get(m.ctx(), "default/"+name)
		if errors.Is(err, raftstore.ErrNotFound) {
			return nil
		}
		return errors.Join(fmt.Errorf("pod %s stays: %s", name, row.Value.Status.Message), err)
	})
}

func (m *machine) deleteAll() {
	m.Helper()
	var names []string
	for row, err := range m.Pods.All(m.ctx()) {
		m.ok(nil, err)
		names = append(names, row.Value.Name)
		m.Pods.Delete(m.ctx(), row.Key) // it may have gone
	}

	for _, name := range names {
		m.awaitGone(name)
	}

	m.await("the end of the pods' directories", func() bool {
		return len(must(filepath.Glob(m.Dir+"/node/pods/*"))) == 0
	})
}

func (m *machine) glob(pattern string) []string {
	return must(filepath.Glob(m.Runtime.Dir + "/" + pattern))
}

func (m *machine) wantNone(patterns ...string) {
	m.Helper()
	for _, pattern := range patterns {
		if left := m.glob(pattern); len(left) > 0 {
			m.Errorf("left: %q", left)
		}
	}
}

// stock lists the machine's processes, mounts, files in shared memory and the tests' cgroups.
type stock []string

func takeStock() (s stock) {
	for pid, command := range listProcesses() {
		s = append(s, fmt.Sprint("process ", pid, " ", command))
	}

	for line := range strings.Lines(string(must(os.ReadFile("/proc/self/mountinfo")))) {
		s = append(s, "mount "+line)
	}

	for _, top := range cgroupDirs() {
		filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				s = append(s, "cgroup "+path)
			}
			return nil
		})
	}

	return append(s, must(filepath.Glob("/dev/shm/*"))...)
}

// wantStock waits until the machine has no more than before.
func (m *machine) wantStock(before stock) {
	m.Helper()
	m.awaitNil(func() error {
		added := slices.DeleteFunc(takeStock(), func(item string) bool { return slices.Contains(before, item) })
		if len(added) > 0 {
			return fmt.Errorf("left: %q", added)
		}
		return nil
	})
}

func cgroupDirs() []string {
	if !hasLimits() {
		return nil
	}
	return append(must(filepath.Glob("/sys/fs/cgroup/*"+os.Getenv(cgroupEnv))),
		must(filepath.Glob("/sys/fs/cgroup"+os.Getenv(cgroupEnv)))...)
}

func destroyCgroups() error { return cgroup.Path(os.Getenv(cgroupEnv)).Destroy() }

// listProcesses returns the command lines by pid. That of a zombie is empty.
func listProcesses() map[int]string {
	commands := map[int]string{}
	for _, file := range must(filepath.Glob("/proc/[0-9]*/cmdline")) {
		if text, err := os.ReadFile(file); err == nil {
			commands[atoi(filepath.Base(filepath.Dir(file)))] = strings.TrimSpace(strings.ReplaceAll(string(text),
				"\x00", " "))
		}
	}
	return commands
}

// findProcess returns the lowest pid with that command line, or 0.
func findProcess(command string) (found int) {
	for pid, text := range listProcesses() {
		if text == command && (found == 0 || pid < found) {
			found = pid
		}
	}
	return found
}

func (m *machine) awaitProcess(command string) (pid int) {
	m.Helper()
	m.await(command, func() bool { pid = findProcess(command); return pid != 0 })
	return pid
}

func (m *machine) keeper() int {
	m.Helper()
	return m.awaitProcess("clusterparts-keeper " + m.Runtime.Dir)
}

// kill ends a process that the test has started through its node.
func (m *machine) kill(pid int) {
	m.Helper()
	check(unix.Kill(pid, unix.SIGKILL))
	m.await("the end of a process", func() bool { return listProcesses()[pid] == "" })
}

func hasListener(address string) bool {
	c, err := net.Dial("tcp", address)
	if err == nil {
		c.Close()
	}
	return err == nil
}
