package main

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// scenario is a running cluster and its figures: the convergence time of each event in milliseconds, and the results of
// measureIdle and runPauses.
type scenario struct {
	t       *testing.T
	open    opener
	net     *memnet.Net
	hosts   map[string]*host
	members map[string]member
	figures map[string]float64
}

// scenarios each start a cluster of the given size, all members at once with one seed.
var scenarios = map[string]func(s *scenario, members int){
	"life":      (*scenario).runLifecycle,
	"killed":    (*scenario).runKill,
	"moved":     (*scenario).runAddressChange,
	"cut":       (*scenario).runPartition,
	"paused-8":  func(s *scenario, members int) { s.runPauses(members, 8) },
	"paused-32": func(s *scenario, members int) { s.runPauses(members, 32) },
}

// convergenceTimeout limits each wait, and is the figure recorded on a timeout.
const convergenceTimeout = 3 * time.Minute

// waitToSettle lets the cluster settle between events.
func waitToSettle() { time.Sleep(15 * time.Second) }

// host returns the named host. The i-th member runs on h<i>.
func (s *scenario) host(name string) *host {
	if s.hosts[name] == nil {
		s.hosts[name] = &host{Host: s.net.Host(name)}
	}
	return s.hosts[name]
}

// memberAddress returns the address of the i-th member.
func (s *scenario) memberAddress(i int) string {
	return fmt.Sprintf("%s:7946", s.host(fmt.Sprint("h", i)).Addr())
}

func (s *scenario) addMember(name, host, value, seed string, failed func(name string)) member {
	m, err := s.open(s.host(host), name, []string{seed}, value, failed)
	if err != nil {
		s.t.Fatal(err)
	}
	s.members[name] = m
	return m
}

// startCluster opens n members and waits until all see all. If failed is not nil, it is called whenever one member
// declares another failed.
func (s *scenario) startCluster(n int, failed func(by int, name string)) {
	for i := range n {
		var at func(string)
		if failed != nil {
			at = func(name string) { failed(i, name) }
		}
		s.addMember(fmt.Sprint("n", i), fmt.Sprint("h", i), "", s.memberAddress(0), at)
	}
	s.timeUntil("cold", s.seesMembers(n))
	waitToSettle()
}

// timeUntil waits until f holds for all members, and records the time as the figure named what.
func (s *scenario) timeUntil(what string, f func(m member) bool) {
	began := time.Now()
	for _, m := range s.members {
		for !f(m) && time.Since(began) < convergenceTimeout {
			time.Sleep(5 * time.Millisecond)
		}
	}
	s.figures[what] = float64(time.Since(began).Microseconds()) / 1000
}

// timeCallUntil is timeUntil from the start of call, because memberlist's calls return only after their broadcast.
func (s *scenario) timeCallUntil(call func() error, what string, f func(m member) bool) {
	done := make(chan error, 1)
	go func() { done <- call() }()
	s.timeUntil(what, f)
	if err := <-done; err != nil {
		s.t.Fatal(err)
	}
	waitToSettle()
}

func (s *scenario) seesMembers(n int) func(member) bool {
	return func(m member) bool { return m.aliveCount() == n }
}

// crash takes down the host of the i-th member, or with memnet.Reset only its process.
func (s *scenario) crash(i int, mode memnet.CrashMode) {
	name := fmt.Sprint("n", i)
	m := s.members[name]
	delete(s.members, name)
	s.host(fmt.Sprint("h", i)).Crash(mode)
	m.shutDown()
}

// runLifecycle has one member join, update its value and leave, and another crash.
func (s *scenario) runLifecycle(n int) {
	s.startCluster(n, nil)
	time.Sleep(time.Minute) // in a large cluster, the startup gossip takes long to die down
	s.measureIdle()

	x := s.addMember("x", "x", "new", s.memberAddress(1), nil)
	s.timeUntil("join", func(m member) bool { return m.aliveCount() == n+1 && m.hasValue("x", "new") })
	waitToSettle()

	s.timeCallUntil(func() error { return x.advertise("changed") }, "update", func(m member) bool {
		return m.hasValue("x", "changed")
	})

	delete(s.members, "x")
	s.timeCallUntil(x.leave, "leave", s.seesMembers(n))
	s.crash(7, memnet.Silent)
	s.timeUntil("crash", s.seesMembers(n-1))
}

// runKill kills the process of a member, whose machine stays up.
func (s *scenario) runKill(n int) {
	s.startCluster(n, nil)
	s.crash(7, memnet.Reset)
	s.timeUntil("kill", s.seesMembers(n-1))
}

// measureIdle records the cost of an idle member: KB of heap, and bytes sent and microseconds of CPU per second.
func (s *scenario) measureIdle() {
	const seconds = 720                               // at least two full state syncs in a large cluster
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // as in a user's program

	n := float64(len(s.members))
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	s.figures["heap"] = float64(m.HeapAlloc) / 1e3 / n
	sent, busy := s.bytesSent(), processCPUTime()
	time.Sleep(seconds * time.Second)
	s.figures["bytes"] = float64(s.bytesSent()-sent) / seconds / n
	s.figures["cpu"] = float64((processCPUTime() - busy).Microseconds()) / seconds / n
}

func (s *scenario) bytesSent() uint64 {
	st := s.net.Stats()
	return st.PacketBytes + st.StreamBytes
}

// processCPUTime returns the CPU time that the process has used.
func processCPUTime() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// runAddressChange crashes a member and restarts it with the same name at another address.
func (s *scenario) runAddressChange(n int) {
	s.startCluster(n, nil)
	s.crash(7, memnet.Silent)
	s.timeUntil("crash", s.seesMembers(n-1))
	waitToSettle()
	s.addMember("n7", "other", "moved", s.memberAddress(1), nil)
	s.timeUntil("move", func(m member) bool { return m.aliveCount() == n && m.hasValue("n7", "moved") })
}

// runPartition partitions a third of the members from the rest for a minute.
func (s *scenario) runPartition(n int) {
	s.startCluster(n, nil)
	var apart []string
	for i := range n / 3 {
		apart = append(apart, fmt.Sprint("h", n-1-i))
	}
	s.net.Partition(apart)
	time.Sleep(time.Minute)
	s.net.Heal()
	s.timeUntil("heal", s.seesMembers(n))
}

// runPauses is Lifeguard's test: for two minutes, some members repeatedly stall for 16 s and run for 100 ms. It counts
// how often a healthy member is declared failed, by any member and by healthy members only.
func (s *scenario) runPauses(n, sick int) {
	var began atomic.Bool
	var victims, byWell, rightly atomic.Int64
	s.startCluster(n, func(by int, name string) {
		who, err := strconv.Atoi(name[1:])
		switch {
		case err != nil || !began.Load():
		case who < sick:
			rightly.Add(1)
		default:
			victims.Add(1)
			if by >= sick {
				byWell.Add(1)
			}
		}
	})

	began.Store(true)
	end := time.Now().Add(2 * time.Minute)
	for i := range sick {
		h := s.host(fmt.Sprint("h", i))
		go func() {
			time.Sleep(time.Duration(i) * time.Second / time.Duration(sick)) // not all at once
			for time.Now().Before(end) {
				h.stall()
				time.Sleep(16 * time.Second)
				h.resume()
				time.Sleep(100 * time.Millisecond)
			}
		}()
	}

	time.Sleep(time.Until(end) + 30*time.Second)
	if rightly.Load() == 0 {
		s.t.Fatal("nobody showed a stalled member as failed")
	}

	s.figures["victims"], s.figures["victims of the well"] = float64(victims.Load()), float64(byWell.Load())
	s.figures["rightly"] = float64(rightly.Load())
}
