package ticketstest

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// deployment runs the service on loopback. Like a load balancer, it sends requests to each process from the first
// success of the readiness probe until the probe fails after SIGTERM.
type deployment struct {
	t       *testing.T
	dir     string
	named   int // the number of names that have been used
	running []*instance
	loads   []*Load // also those that have ended
}

// instance is a name with its directory and ports, and its latest process.
type instance struct {
	name, listen, log string
	client            *Client

	cmd    *exec.Cmd
	exited chan struct{}
	load   *Load
}

// deploy returns once three founders are ready.
func deploy(t *testing.T, program string) *deployment {
	d := &deployment{t: t, dir: t.TempDir()}
	must(t, os.WriteFile(filepath.Join(d.dir, "secret"), []byte(rand.Text()), 0o600))
	t.Cleanup(d.showLogsIfFailed)

	d.start(program, d.newInstances(3), "-founders", "t1,t2,t3")
	return d
}

func (d *deployment) newInstances(count int) (instances []*instance) {
	for range count {
		d.named++
		name := fmt.Sprint("t", d.named)
		instances = append(instances, &instance{
			name:   name,
			listen: porttest.Addr(d.t),
			log:    filepath.Join(d.dir, name+".log"),
			client: NewClient(&net.Dialer{}, porttest.Addr(d.t)),
		})
	}
	return instances
}

// start starts the instances together, and returns as soon as all are ready.
func (d *deployment) start(program string, instances []*instance, flags ...string) {
	d.running = append(d.running, instances...)
	for _, in := range instances {
		d.startProcess(program, in, flags)
	}

	for _, in := range instances {
		Await(d.t, in.name+" to be ready", func() error {
			if in.hasExited() {
				d.t.Fatalf("%s has ended: %v", in.name, in.cmd.ProcessState)
			}
			return in.client.checkReady(d.t.Context())
		})

		in.load = StartLoad(d.t, &net.Dialer{}, 150*time.Millisecond, in.client.addr)
		d.loads = append(d.loads, in.load)
	}
}

func (d *deployment) startProcess(program string, in *instance, flags []string) {
	log, err := os.OpenFile(in.log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(d.t, err)
	defer log.Close()

	var join []string
	for _, peer := range d.running {
		join = append(join, peer.listen)
	}

	cmd := exec.CommandContext(d.t.Context(), program, "-name", in.name, "-dir", in.name, "-secret-file", "secret",
		"-http", in.client.addr, "-listen", in.listen, "-join", strings.Join(join, ","), "-drain", "2s")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Dir, cmd.Stderr = d.dir, log
	must(d.t, cmd.Start())

	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // ProcessState has the result
	}()
	d.t.Cleanup(func() { <-exited })
	in.cmd, in.exited = cmd, exited
}

func (in *instance) hasExited() bool { return chans.IsClosed(in.exited) }

// stop sends SIGTERM to the instances together, and expects each to hand over and exit.
func (d *deployment) stop(instances ...*instance) {
	for _, in := range instances {
		must(d.t, in.cmd.Process.Signal(syscall.SIGTERM))
	}

	for _, in := range instances {
		Await(d.t, "the probe of "+in.name+" to fail", func() error {
			if in.client.checkReady(d.t.Context()) == nil {
				return errors.New("it is ready")
			}
			return nil
		})
		in.load.cancel()
	}

	for _, in := range instances {
		in.load.Stop()
		<-in.exited // the program limits its own wait
		if !in.cmd.ProcessState.Success() || strings.Contains(in.readLog(), "stopped as a voter") {
			d.t.Fatalf("%s has not handed over, and has ended with %v", in.name, in.cmd.ProcessState)
		}
	}

	d.checkNoCallFailed()
	d.running = slices.DeleteFunc(slices.Clone(d.running), (*instance).hasExited)
}

func (d *deployment) awaitWrites() {
	for _, in := range d.running {
		in.load.AwaitWrites(d.t, in.client.addr)
	}
}

// awaitWhole returns the store's leader, once the running instances are the voters.
func (d *deployment) awaitWhole() *instance {
	var clients []*Client
	for _, in := range d.running {
		clients = append(clients, in.client)
	}

	var status Status
	Await(d.t, "all to vote", func() (err error) {
		status, err = CheckWhole(d.t.Context(), clients)
		return err
	})

	return d.running[slices.IndexFunc(d.running, func(in *instance) bool { return in.name == status.Leader })]
}

func (d *deployment) listCalls() (calls []Call) {
	for _, load := range d.loads {
		calls = append(calls, load.Calls()...)
	}

	slices.SortFunc(calls, func(a, b Call) int { return a.Ended.Compare(b.Ended) })
	return calls
}

func (d *deployment) checkNoCallFailed() {
	for _, call := range d.listCalls() {
		if call.Err != nil {
			d.t.Fatalf("a request to a ready replica has failed: %v: %+v", call.Err, call)
		}
	}
}

// finish checks all that the clients have seen, and the fence.
func (d *deployment) finish() {
	d.awaitWhole()
	d.awaitWrites()
	for _, in := range d.running {
		in.load.Stop()
	}

	calls := d.listCalls()
	d.checkNoCallFailed()
	must(d.t, CheckHistory(calls))

	reports, err := d.running[0].client.Reports(d.t.Context())
	must(d.t, err)
	must(d.t, CheckFence(reports))
	if len(reports) < 2 {
		d.t.Errorf("the job has not changed hands: %+v", reports)
	}

	var slowest time.Duration
	for _, call := range calls {
		slowest = max(slowest, call.Ended.Sub(call.Began))
	}

	acknowledged, _ := CountWrites(calls)
	d.t.Logf("%d processes, %d calls with %d writes, the slowest in %v; the job has had %d leaders",
		len(d.loads), len(calls), acknowledged, slowest.Round(time.Millisecond), len(reports))
}

func (in *instance) readLog() string {
	text, _ := os.ReadFile(in.log)
	return string(text)
}

func (d *deployment) showLogsIfFailed() {
	if !d.t.Failed() {
		return
	}

	for _, in := range d.running {
		text := in.readLog()
		d.t.Logf("the log of %s at %s ends with:\n%s", in.name, in.client.addr, text[max(len(text)-8000, 0):])
	}
}
