//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/netip"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"runtime/pprof"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// childArgument makes this program one that its parent calls by net/rpc, through standard input and output.
const childArgument = "child"

type pipes struct {
	io.Reader
	io.WriteCloser
}

// None is the argument or the result of a call that has none.
type None bool

func serveParent() {
	var process Process
	go process.lateness.run(context.Background())

	server := rpc.NewServer()
	err := errors.Join(server.Register(&process), server.Register(&Server{}), server.Register(&Workers{}))
	if err != nil {
		log.Fatal(err)
	}
	server.ServeConn(pipes{os.Stdin, os.Stdout})
}

// Opening describes a node to open.
type Opening struct {
	Settings
	Name, Dir, Listen, Token string
	Join                     []string
	Zone, Kind               string // of a worker
	Pretend                  bool
}

var nodeLog = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))

func (o Opening) nodeConfig() cluster.Config {
	return cluster.Config{
		Name:     o.Name,
		Dir:      filepath.Join(o.Dir, o.Name),
		Listen:   o.Listen,
		Join:     o.Join,
		Token:    o.Token,
		Failover: o.Failover,
		Logger:   nodeLog,
		PodNetwork: cluster.PodNetwork{
			Mode:     cluster.Loopback,
			Pods:     []netip.Prefix{netip.MustParsePrefix("127.128.0.0/9")},
			Services: []netip.Prefix{netip.MustParsePrefix("127.104.0.0/13")},
		},
	}
}

// Process has the calls that measure a child.
type Process struct {
	profile  *os.File
	lateness latenessMeter
}

// CPU returns the seconds that it has used, also in the kernel.
func (*Process) CPU(_ None, seconds *float64) error {
	var u syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	*seconds = float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
	return err
}

// Live returns the bytes of its heap after a collection, and of its stacks.
func (*Process) Live(_ None, bytes *float64) error { //nolint:unparam // net/rpc needs the error
	runtime.GC()
	*bytes = readMetric("/gc/heap/live:bytes") + readMetric(stacksMetric)
	return nil
}

// Stacks returns the bytes of those alone, which no heap profile shows.
func (*Process) Stacks(_ None, bytes *float64) error { //nolint:unparam // net/rpc needs the error
	*bytes = readMetric(stacksMetric)
	return nil
}

const stacksMetric = "/memory/classes/heap/stacks:bytes"

func readMetric(name string) float64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return float64(samples[0].Value.Uint64())
}

// BeginProfiles starts the profile path.cpu.
func (p *Process) BeginProfiles(path string, _ *None) (err error) {
	p.profile, err = os.Create(path + ".cpu")
	if err != nil {
		return err
	}
	return pprof.StartCPUProfile(p.profile)
}

// EndProfiles ends it, and writes path.heap as of the last collection.
func (p *Process) EndProfiles(string, *None) error {
	pprof.StopCPUProfile()
	if p.profile == nil {
		return nil
	}
	heap, err := os.Create(strings.TrimSuffix(p.profile.Name(), ".cpu") + ".heap")
	if err != nil {
		return err
	}
	return errors.Join(pprof.WriteHeapProfile(heap), heap.Close(), p.profile.Close())
}

// child is the parent's side.
type child struct {
	name     string
	process  *os.Process
	client   *rpc.Client
	patience time.Duration
	isKilled atomic.Bool
	ended    chan struct{}
}

// startChild aborts the run if the child ends by itself.
func (f *fleet) startChild(name string, gcPercent int) (*child, error) {
	output, err := os.OpenFile(filepath.Join(f.logDir, name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer output.Close()

	cmd := exec.Command("/proc/self/exe", childArgument)
	cmd.Args[0], cmd.Env, cmd.Stderr = "benchfleet-"+name, append(os.Environ(), fmt.Sprint("GOGC=", gcPercent)), output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	in, err1 := cmd.StdinPipe()

	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		return nil, err
	}

	c := &child{
		name:     name,
		process:  cmd.Process,
		client:   rpc.NewClient(pipes{out, in}),
		patience: f.Patience,
		ended:    make(chan struct{}),
	}

	go func() {
		defer close(c.ended)
		if err := cmd.Wait(); !c.isKilled.Load() {
			text, _ := os.ReadFile(output.Name())
			log.Printf("the log of %s ends with: %s", name, text[max(0, len(text)-4000):])
			f.abort(fmt.Errorf("%s has ended: %w", name, err))
		}
	}()

	return c, nil
}

func killAll(children []*child) {
	for _, c := range children {
		c.isKilled.Store(true)
		_ = c.process.Kill() // it may have ended
	}
	for _, c := range children {
		<-c.ended
	}
}

func ask[T any](ctx context.Context, c *child, method string, argument any) (zero T, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.patience+5*time.Second) // the child's own error says more
	defer cancel()

	var result T
	select {
	case call := <-c.client.Go(method, argument, &result, nil).Done:
		if err = call.Error; err == nil {
			return result, nil
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}

	return zero, fmt.Errorf("%s of %s: %w", method, c.name, err)
}

// readKB returns a figure of a file such as /proc/meminfo in bytes, or 0.
func readKB(path, name string) (bytes float64) {
	text, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(text), name+":")
	_, _ = fmt.Sscan(rest, &bytes)
	return bytes * 1024
}

func sumResident(children []*child) (bytes float64) {
	for _, c := range children {
		bytes += readKB(fmt.Sprintf("/proc/%d/status", c.process.Pid), "VmRSS")
	}
	return bytes
}

func availableMemory() float64 { return readKB("/proc/meminfo", "MemAvailable") }

// guardMemory ends the run before the kernel kills a process of its own choice.
func guardMemory(ctx context.Context, abort func(error)) {
	for retry.Sleep(ctx, 200*time.Millisecond) {
		if availableMemory() < 400e6 {
			abort(errors.New("the machine's memory is used up"))
		}
	}
}
