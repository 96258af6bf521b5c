package process_test

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The test binary is also the program of pods and of nodes, chosen by its first argument.
func init() {
	roles := map[string]func(args []string) error{
		"as-web-pod": serveAsWebPod,
		"as-node":    serveAsNode,
		"as-service": serveAsService,
	}

	if len(os.Args) > 1 && roles[os.Args[1]] != nil {
		if err := roles[os.Args[1]](os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		syscall.Exit(0) // os.Exit would take a second with -race
	}
}

// serveAsWebPod answers with its pid and its argument. After SIGTERM it serves only the connections that it has
// already.
func serveAsWebPod(args []string) error {
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)

	l, err := net.Listen("tcp", net.JoinHostPort(os.Getenv("POD_IP"), os.Getenv("PORT")))
	if err != nil {
		return err
	}

	go func() {
		<-terminated
		if c, err := net.Dial("tcp", l.Addr().String()); err == nil { // it comes after all that wait to be accepted
			fmt.Fprint(c, "GET /last HTTP/1.0\r\n\r\n")
			io.Copy(io.Discard, c)
		}
	}()

	var handlers sync.WaitGroup
	defer handlers.Wait()

	for {
		c, err := l.Accept()
		if err != nil {
			return nil
		}

		handlers.Go(func() {
			defer c.Close()
			if request, err := http.ReadRequest(bufio.NewReader(c)); err == nil && request.URL.Path == "/last" {
				l.Close()
			} else if err == nil {
				page := fmt.Sprint(os.Getpid(), " ", args[0])
				fmt.Fprintf(c, "HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(page), page)
			}
		})
	}
}

func testBinary(t testing.TB) string { return must(os.Executable())(t) }

func webProcesses(t testing.TB, replicas int, version string) workload.Set {
	set := webSet(replicas, "")
	set.Pod.Command = []string{testBinary(t), "as-web-pod", version}
	return set
}

// shellPod runs a script as it is written.
func shellPod(script string) workload.Pod {
	return workload.Pod{Command: []string{"sh", "-c", strings.ReplaceAll(script, "$", "$$")}}
}

func shellJob(script string) workload.Pod {
	p := shellPod(script)
	p.Restart = workload.Never
	return p
}

// privateLoopback returns ranges that other clusters on this machine are unlikely to use.
func privateLoopback() cluster.PodNetwork {
	a, b := byte(128+rand.N(120)), byte(2*rand.N(128))
	return cluster.PodNetwork{
		Mode: cluster.Loopback, NodeBits: 5,
		Pods:     []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{127, a, b, 0}), 24)},
		Services: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{127, a, b + 1, 0}), 24)},
	}
}

// realTime has what the tests with real processes share. Its limits only end a test that would hang.
type realTime struct {
	t   *testing.T
	ctx context.Context
	dir string        // for the files through which pods and the test talk
	n   *cluster.Node // the node that the test asks
}

const patience = 2 * time.Minute

func newRealTime(t *testing.T) *realTime {
	h := &realTime{t: t, ctx: t.Context(), dir: t.TempDir()}
	t.Cleanup(func() { // after the nodes have been closed
		for _, pid := range processesUnder(filepath.Dir(h.dir)) {
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			t.Errorf("process %d is left: %q", pid, command)
			syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	return h
}

// processesUnder finds the processes of a test's pods and their shims, by their working directories.
func processesUnder(dir string) (pids []int) {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	for _, link := range links {
		if cwd, _ := os.Readlink(link); strings.HasPrefix(cwd, dir+"/") {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(link)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// localProcesses is a LocalCluster in real time. Unless cfg says otherwise it has one node, which runs the zero
// Processes.
type localProcesses struct {
	*realTime
	*cluster.LocalCluster
}

func startLocalProcesses(t *testing.T, cfg cluster.LocalConfig) localProcesses {
	h := newRealTime(t)
	cfg.Nodes, cfg.Dir, cfg.Node.Failover = cmp.Or(cfg.Nodes, 1), t.TempDir(), cmp.Or(cfg.Node.Failover, 20*time.Second)
	if cfg.Node.Run == nil {
		cfg.Node.Run = cluster.Processes{}.Run
	}
	if cfg.Node.PodNetwork.Mode == "" {
		cfg.Node.PodNetwork = privateLoopback()
	}

	if os.Getenv("CLUSTERPARTS_LOG") != "" {
		cfg.Node.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}

	c := must(cluster.Local(h.limited(), cfg))(t)
	h.n = c.Node("n1")
	t.Cleanup(func() {
		h.logEventsOnFailure()
		check(t, c.Close())
	})

	return localProcesses{h, c}
}

func (h localProcesses) restartNode(name string) {
	h.n = must(h.Start(name))(h.t)
	check(h.t, h.n.WaitReady(h.limited()))
}

func (h *realTime) logEventsOnFailure() {
	if events := h.n.Events(); h.t.Failed() {
		for _, e := range events[max(len(events)-40, 0):] {
			h.t.Log(e.Time.Format("15:04:05.000"), e.Object, e.Reason, e.Message)
		}
	}
}

func (h *realTime) limited() context.Context {
	ctx, cancel := context.WithTimeout(h.ctx, patience)
	h.t.Cleanup(cancel)
	return ctx
}

func (h *realTime) eventually(what string, holds func() bool) {
	h.t.Helper()
	for began := time.Now(); !holds(); time.Sleep(min(2*time.Millisecond+time.Since(began)/10, 50*time.Millisecond)) {
		if time.Since(began) > patience {
			h.t.Fatal("it never happened: ", what)
		}
	}
}

// putPod tells the pod the shared directory in $SHARED.
func (h *realTime) putPod(name string, p workload.Pod) {
	h.t.Helper()
	if p.Env == nil {
		p.Env = map[string]string{}
	}
	p.Env["SHARED"] = h.dir
	must(h.n.Pods.Put(h.limited(), "default/"+name, p))(h.t)
}

func (h *realTime) awaitPod(name, what string, holds func(workload.Pod) bool) (p workload.Pod) {
	h.t.Helper()
	ctx := h.limited()
	h.eventually(name+" "+what, func() bool {
		row, err := h.n.Pods.Get(ctx, "default/"+name)
		p = row.Value
		return err == nil && holds(p)
	})
	return p
}

func (h *realTime) awaitExit(name string) workload.Exit {
	h.t.Helper()
	return *h.awaitPod(name, "finishes", workload.Pod.Finished).Status.Exit
}

func (h *realTime) awaitReady(name string) workload.Pod {
	h.t.Helper()
	return h.awaitPod(name, "is ready", func(p workload.Pod) bool { return p.Status.Ready })
}

func (h *realTime) deletePod(name string) {
	h.t.Helper()
	must(h.n.Pods.Delete(h.limited(), "default/"+name))(h.t)
}

func (h *realTime) awaitRemoval(name string) {
	h.t.Helper()
	ctx := h.limited()
	h.eventually(name+" is removed", func() bool {
		_, err := h.n.Pods.Get(ctx, "default/"+name)
		return errors.Is(err, raftstore.ErrNotFound)
	})
}

func (h *realTime) rollOut(key string, set workload.Set) {
	h.t.Helper()
	must(h.n.Sets.Put(h.limited(), key, set))(h.t)
	must(h.n.Sets.Wait(h.limited(), key))(h.t)
}

func (h *realTime) readLog(name string) string {
	h.t.Helper()
	log := must(h.n.Logs(h.limited(), "default/"+name, cluster.LogOptions{}))(h.t)
	defer log.Close()
	return string(must(io.ReadAll(log))(h.t))
}

// sharedLines returns the whole lines of a file in the shared directory.
func (h *realTime) sharedLines(name string) []string {
	text, _ := os.ReadFile(filepath.Join(h.dir, name))
	lines := strings.Split(string(text), "\n")
	return lines[:len(lines)-1]
}

func (h *realTime) touchShared(name string) {
	check(h.t, os.WriteFile(filepath.Join(h.dir, name), nil, 0o644))
}

// awaitPIDs waits until a shared file has that many lines, and returns them as numbers.
func (h *realTime) awaitPIDs(name string, count int) (pids []int) {
	h.t.Helper()
	h.eventually(fmt.Sprint(name, " has ", count, " lines"), func() bool { return len(h.sharedLines(name)) >= count })
	for _, line := range h.sharedLines(name) {
		pids = append(pids, must(strconv.Atoi(line))(h.t))
	}
	return pids
}

// processStat returns the fields of /proc/PID/stat from the state on, or nil.
func processStat(pid int) []string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
}

func isProcessAlive(pid int) bool {
	stat := processStat(pid)
	return len(stat) > 0 && stat[0] != "Z" && stat[0] != "X"
}

func (h *realTime) awaitDeath(pids ...int) {
	h.t.Helper()
	for _, pid := range pids {
		h.eventually(fmt.Sprint("process ", pid, " ends"), func() bool { return !isProcessAlive(pid) })
	}
}

// fetchPage makes a connection for each request, so that each goes through the choice of an endpoint.
func fetchPage(dial func(context.Context, string, string) (net.Conn, error), address string) (string, error) {
	client := http.Client{Timeout: patience, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dial(ctx, network, address)
		},
	}}

	response, err := client.Get("http://web/")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	page, err := io.ReadAll(response.Body)
	return string(page), err
}

var dialDirectly = new(net.Dialer).DialContext

var httpPort = []clusterparts.PodPort{{Name: "http", Port: 8080}}

func webSet(replicas int, version string) workload.Set {
	return workload.Set{
		Replicas: replicas,
		Pod:      workload.Pod{Labels: clusterparts.Labels{"app": "web"}, Image: version, Ports: httpPort},
	}
}

func webService() clusterparts.Service {
	return clusterparts.Service{
		Selector: clusterparts.Labels{"app": "web"},
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 8080}},
	}
}

func must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		check(t, err)
		return v
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expectSequence fails the test unless the text is whole lines with consecutive numbers, and returns the first and the
// last.
func expectSequence(t *testing.T, text string) (first, last int) {
	t.Helper()
	for line := range strings.Lines(text) {
		number, err := strconv.Atoi(strings.TrimSpace(line))
		if err != nil || last != 0 && number != last+1 || !strings.HasSuffix(line, "\n") {
			t.Fatalf("after %d comes %q", last, line)
		}
		last = number
		if first == 0 {
			first = number
		}
	}

	return first, last
}
