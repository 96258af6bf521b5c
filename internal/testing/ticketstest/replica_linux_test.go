package ticketstest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/site"
)

// replica is a copy of the service on a machine of its own. Each method that causes a fault also checks that the fault
// has happened.
type replica struct {
	*site.Machine
	t       *testing.T
	client  *Client
	process *box.Process
	clocks  *[2]site.Clock // by CLOCK_REALTIME and CLOCK_MONOTONIC
}

func bootReplica(t *testing.T, s *site.Site, name, secret string) *replica {
	machine, err := s.AddMachineWithDisk(name)
	must(t, err)
	must(t, machine.PowerOn())
	must(t, os.WriteFile(filepath.Join(machine.Home, "secret"), []byte(secret), 0o600))

	r := &replica{Machine: machine, t: t, client: NewClient(s.Outside, machine.Addr.String()+":8080")}
	t.Cleanup(r.showLogIfFailed)
	r.clocks, err = machine.ShareClocks()
	must(t, err)

	r.start()
	return r
}

func (r *replica) showLogIfFailed() {
	if r.t.Failed() {
		text, _ := os.ReadFile(r.Log)
		r.t.Logf("the log of %s ends with:\n%s", r.Name, text[max(len(text)-8000, 0):])
	}
}

func (r *replica) start() {
	log, err := os.OpenFile(r.Log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(r.t, err)
	defer log.Close()

	// The runtime reads this clock before the offset applies, and must not see it go back.
	r.clocks[unix.CLOCK_MONOTONIC].Offset.Store(0)

	r.process, err = r.Start(context.Background(), nil, log, "tickets", "-every", "50ms", "-secret-file", "secret",
		"-name", r.Name, "-dir", "/var/lib/tickets", "-http", r.client.addr, "-listen", r.Addr.String()+":7000",
		"-join", "10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000", "-founders", strings.Join(replicaNames, ","))
	must(r.t, err)
}

// checkRunning ends the test if the process has ended by itself.
func (r *replica) checkRunning() {
	if err := r.process.Signal(syscall.Signal(0)); err != nil {
		r.t.Fatalf("%s has ended: %v", r.Name, r.process.Wait())
	}
}

func (r *replica) kill() {
	must(r.t, r.process.Kill())

	err := r.process.Wait()
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		r.t.Fatalf("%s has ended with %v, want SIGKILL", r.Name, err)
	}
}

func (r *replica) pause() {
	must(r.t, r.process.Signal(syscall.SIGSTOP))
	r.awaitPaused()
}

func (r *replica) awaitPaused() {
	Await(r.t, "all threads of "+r.Name+" to stop", func() error {
		r.checkRunning()
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", r.process.Pid))
		for _, thread := range threads {
			if stat, _ := os.ReadFile(thread); !strings.Contains(string(stat), ") T ") {
				return fmt.Errorf("%s has %q", thread, stat)
			}
		}
		return nil
	})
}

func (r *replica) resume() { must(r.t, r.process.Signal(syscall.SIGCONT)) }

func (r *replica) shiftClock(id int32, by time.Duration) { r.clocks[id].Offset.Add(int64(by)) }

// awaitShiftedClock waits until the process has read a clock with its present offset.
func (r *replica) awaitShiftedClock(id int32) {
	Await(r.t, "the clock of "+r.Name, func() error {
		var unshifted unix.Timespec
		must(r.t, unix.ClockGettime(id, &unshifted))

		got := time.Duration(r.clocks[id].Latest.Load() - unshifted.Nano())
		want := time.Duration(r.clocks[id].Offset.Load())
		if (got - want).Abs() > time.Second {
			return fmt.Errorf("it is off by %v, want %v", got, want)
		}
		return nil
	})
}

// dropPackets drops what matches an expression of nftables, at the hook "input" or "output".
func (r *replica) dropPackets(hook, match string) {
	rules := fmt.Sprintf("table ip trial { chain %s { type filter hook %[1]s priority 0; %s counter drop; }; }\n",
		hook, match)
	_, err := r.Run(r.t.Context(), strings.NewReader(rules), "nft -f -")
	must(r.t, err)
}

var someDropped = regexp.MustCompile(`counter packets [1-9]`)

func (r *replica) stopDropping() {
	Await(r.t, "a dropped packet on "+r.Name, func() error {
		rules, err := r.Run(r.t.Context(), nil, "nft list table ip trial")
		must(r.t, err)
		if !someDropped.MatchString(rules) {
			return errors.New(rules)
		}
		return nil
	})

	_, err := r.Run(r.t.Context(), nil, "nft delete table ip trial")
	must(r.t, err)
}

// writeBackCache does what the kernel does from time to time.
func (r *replica) writeBackCache() {
	disk, err := os.Open(r.Path("/var/lib"))
	must(r.t, err)
	defer disk.Close()

	must(r.t, unix.Syncfs(int(disk.Fd())))
}

// unsyncedFile shows whether a power cut has lost the page cache.
const unsyncedFile = "/var/lib/unsynced"

func (r *replica) cutPower() {
	must(r.t, os.WriteFile(r.Path(unsyncedFile), []byte("cached"), 0o600))
	must(r.t, r.CutPower())
}

func (r *replica) restorePower() {
	must(r.t, r.PowerOn())
	if text, _ := os.ReadFile(r.Path(unsyncedFile)); string(text) == "cached" {
		r.t.Fatalf("the page cache of %s has survived the power cut", r.Name)
	}

	r.start()
}
