package keeper

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"golang.org/x/sys/unix"
)

// processName is the first word of a keeper's command line. The second is its directory, and descriptor 3 is its
// socket.
const processName = "clusterparts-keeper"

// AfterStep is for tests, which kill the keeper or the node's program there. Set it before Main.
var AfterStep func(step string)

// Main is the keeper if this process was started as one, and does not return then.
func Main() {
	if len(os.Args) == 2 && os.Args[0] == processName {
		exit(serve(Dir(os.Args[1])))
	}
	if len(os.Args) == 1 && os.Args[0] == trialName {
		runTrial()
	}
}

func exit(why error) {
	fmt.Fprintln(os.Stderr, time.Now().Format(time.RFC3339), "keeper:", why)
	os.Exit(1)
}

type server struct {
	dir    Dir
	reaper *reaper
	null   *os.File
	socket fs.FileInfo
	ending sync.Once

	listener *os.File

	// An upgrade takes these two alone. It only tries busy, so whoever shares that may do so once more.
	busy   sync.RWMutex // shared by each call, and while a run or a command begins or ends
	output sync.RWMutex // shared while output is between its pipe and its file

	mu       sync.Mutex
	sessions int
	pods     map[string]*pod
	runs     map[Ref]*run
}

type pod struct {
	mu      sync.Mutex // held while the sandbox is made or mounts are made in it
	sandbox files
	firstID uint32 // of the sandbox's user namespace, if it has one
}

func serve(dir Dir) (err error) {
	_ = os.WriteFile("/proc/self/comm", []byte("keeper"), 0) // for ps, which would say "exe"
	s := &server{dir: dir, reaper: newReaper(), pods: map[string]*pod{}, runs: map[Ref]*run{}}

	s.null, err = os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}

	s.socket, err = os.Lstat(dir.socket())
	if err != nil {
		return fmt.Errorf("finding its socket: %w", err)
	}

	if err := s.takeOver(); err != nil {
		return fmt.Errorf("taking over from the previous program: %w", err)
	}
	if err := s.reaper.start(); err != nil {
		return err
	}

	go s.keepCheckingSocket()
	go s.keepNotingSurvivals()

	l, err := net.FileListener(s.listener)
	if err != nil {
		return fmt.Errorf("listening on its socket: %w", err)
	}

	for {
		if c, err := l.(*net.UnixListener).AcceptUnix(); err == nil {
			go s.serveCall(c)
		} else { // out of descriptors, until a container ends
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (s *server) reach(step string) {
	if AfterStep != nil {
		AfterStep(step)
	}
}

func (s *server) serveCall(c *net.UnixConn) {
	defer c.Close()
	m, err := receive(c)
	defer m.files.close()

	if err == nil && m.Version == Version && m.Op == opUpgrade && slices.Contains(Features, FeatureUpgrade) {
		s.serveUpgrade(c, m.files[fileProgram])
		return
	}

	s.busy.RLock()
	defer s.busy.RUnlock()

	switch {
	case err != nil:
	case m.Version != Version:
		err = fmt.Errorf("the keeper speaks version %d, not %d", Version, m.Version)
	case m.Op == opHello:
		s.serveSession(c)
	case m.Op == opResize && isName(m.Tmpfs):
		err = s.resizeTmpfs(m.Ref.Pod, m.Tmpfs, m.Bytes)
	case !isName(m.Ref.Pod) || m.Op != opRelease && !isName(m.Ref.Run):
		err = fmt.Errorf("%q names no run", m.Ref.ID())
	case m.Op == opStart || m.Op == opWatch:
		s.serveWatch(c, m)
		return
	case m.Op == opExec:
		err = s.serveExec(c, m)
	case m.Op == opAttach:
		err = s.serveAttach(c, m)
	case m.Op == opPause || m.Op == opResume || m.Op == opHold:
		err = s.serveFreezer(c, m)
	case strings.HasPrefix(m.Op, opCommandPrefix):
		err = s.serveCommand(c, m)
	case m.Op == opRoot:
		err = s.serveRoot(c, m.Ref)
	case m.Op == opRemove:
		err = s.remove(m.Ref)
	case m.Op == opRelease:
		err = s.release(m.Ref.Pod)
	default:
		err = fmt.Errorf("the keeper knows no call %q", m.Op)
	}

	answer(c, lastEvent(err))
}

func isName(s string) bool { return s != "." && filepath.IsLocal(s) && filepath.Base(s) == s }

// answer has no result: a client that is gone finds the run again, or has no use for it.
func answer(c *net.UnixConn, e Event) { _ = send(c, message{Event: e}) }

// serveSession ends the keeper if its last client leaves or dies while it holds nothing.
func (s *server) serveSession(c *net.UnixConn) {
	s.checkSocket() // the client may have found it in a directory that was moved
	s.mu.Lock()
	s.sessions++
	s.mu.Unlock()

	answer(c, Event{PID: os.Getpid(), Features: Features})
	_, _ = receive(c)
	s.mu.Lock()
	defer s.mu.Unlock()

	s.sessions--
	if s.sessions == 0 && len(s.pods) == 0 && len(s.runs) == 0 {
		os.Exit(0)
	}
}

// find returns the run that a call is about. If it is new to this keeper, it is started or adopted.
func (s *server) find(m message) *run {
	s.mu.Lock() // held across the reading of the plan, so that nobody sees a run without it
	defer s.mu.Unlock()

	if r := s.runs[m.Ref]; r != nil {
		r.streams.setLog(m.takeLog())
		return r
	}

	r := s.addRun(m.Ref)
	r.streams.setLog(m.takeLog())
	r.renew(m.Deadline)

	if m.Op != opStart {
		r.launch(r.adopt)
		return r
	}

	if s.pods[m.Ref.Pod] == nil {
		s.pods[m.Ref.Pod] = new(pod)
	}

	p, fromNode := s.pods[m.Ref.Pod], files{fileNetNS: m.files.take(fileNetNS), fileMountNS: m.files.take(fileMountNS)}
	r.launch(func() error { return r.start(p, fromNode) })
	return r
}

// addRun needs s.mu once the keeper takes calls.
func (s *server) addRun(ref Ref) *run {
	r := &run{server: s, ref: ref, dir: s.dir.Run(ref), begun: make(chan struct{}), over: make(chan struct{})}
	r.doomed, r.kill = context.WithCancelCause(context.Background())
	r.streams.sources, r.streams.inTransit = files{}, s.output.RLocker()
	r.plan, _ = ReadPlan(r.dir) // without one it was never started
	r.place, _ = os.Lstat(r.dir)

	s.runs[ref] = r
	return r
}

// prepareSandbox makes the pod's if it has none that fits. Containers that run in another, such as that of a dead
// keeper, are killed, since they would share nothing with the new one. netNS may be nil.
func (s *server) prepareSandbox(p *pod, first *run, netNS *os.File) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if fits, err := p.fitsSandbox(first.plan, netNS); fits || err != nil {
		return err
	}

	refs, err := s.dir.listRuns(first.ref.Pod)
	if err != nil {
		return fmt.Errorf("listing the pod's containers: %w", err)
	}

	for _, ref := range refs {
		if readJSON(filepath.Join(s.dir.Run(ref), processFile), new(processID)) {
			s.find(message{Ref: ref}).kill(errKilled)
		}
	}

	sandbox, err := openSandbox(first.dir, first.plan, netNS)
	if err != nil {
		return fmt.Errorf("making the pod's namespaces: %w", err)
	}

	p.replaceSandbox(sandbox, first.plan.FirstID)
	return nil
}

func (s *server) serveWatch(c *net.UnixConn, first message) {
	r := s.find(first)
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		defer r.renew(0)

		for m, err := receive(c); err == nil; m, err = receive(c) {
			m.files.close()
			switch m.Op {
			case opRenew:
				r.renew(m.Deadline)
			case opStop:
				go r.stop()
			case opKill:
				r.kill(errKilled)
			}
		}
	}()

	<-r.begun
	if r.startErr == nil && r.process != nil && (first.Op == opStart || !chans.IsClosed(r.process.ended)) {
		answer(c, Event{PID: r.process.pid, Adopted: r.adopted})
	}

	select {
	case <-gone:
		return
	case <-r.over:
	case <-r.doomed.Done():
		if err := r.awaitKilled(); err != nil {
			answer(c, Event{Error: err.Error()})
			return
		}
	}

	if r.startErr != nil {
		_, byRuntime := errors.AsType[runtimeError](r.startErr)
		answer(c, Event{Error: r.startErr.Error(), NotStarted: true, ByRuntime: byRuntime})
	} else {
		answer(c, Event{Exit: &r.exit})
	}

	// To close a socket with unread messages would reset it, and the client might not get the answer.
	<-gone
}

// running returns a run that some client watches.
func (s *server) running(ref Ref) (*run, error) {
	s.mu.Lock()
	r := s.runs[ref]
	s.mu.Unlock()
	if r == nil || !chans.IsClosed(r.begun) || r.startErr != nil || r.process == nil ||
		chans.IsClosed(r.process.ended) {
		return nil, ErrNotRunning
	}
	return r, nil
}

// whileConnected returns a context that ends when the client hangs up.
func whileConnected(c *net.UnixConn) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		m, _ := receive(c)
		m.files.close()
	}()
	return ctx
}

func (s *server) serveAttach(c *net.UnixConn, m message) error {
	r, err := s.running(m.Ref)
	if err != nil {
		return err
	}

	for _, pipe := range m.files {
		_, _ = unix.FcntlInt(uintptr(descriptor(pipe)), unix.F_SETPIPE_SZ, 1<<20) // a smaller one drops output sooner
		if err := unix.SetNonblock(descriptor(pipe), true); err != nil {
			return fmt.Errorf("attaching to the output: %w", err)
		}
	}

	defer r.streams.attach(m.files, func(input files) {
		if r.plan.StdinOnce && input[fileStdin] != nil {
			handed := files{}
			defer handed.close()
			if m.Writes {
				handed[fileStdin] = input.take(fileStdin)
			}
			input = handed
		}
		_ = send(c, message{Event: Event{PID: r.process.pid}, files: input})
	})()

	select {
	case <-r.over:
	case <-whileConnected(c).Done():
	}

	if chans.IsClosed(r.over) { // the client may have given up because of that
		answer(c, Event{Exit: &r.exit})
	}

	return nil
}

func (s *server) remove(ref Ref) error {
	r := s.find(message{Ref: ref})
	r.kill(errKilled)
	if err := r.awaitKilled(); err != nil {
		return err
	}
	if err := r.killRemains(); err != nil {
		return err
	}

	s.reach("destroyed")
	if err := s.dir.removeRun(ref); err != nil { // no mount is below it here
		return fmt.Errorf("removing the container's directory: %w", err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.runs, ref)
	return nil
}

func (s *server) release(id string) error {
	refs, err := s.dir.listRuns(id)
	s.mu.Lock()
	for ref := range s.runs {
		if ref.Pod == id {
			refs = append(refs, ref)
		}
	}
	s.mu.Unlock()

	for _, ref := range refs {
		err = errors.Join(err, s.remove(ref))
	}

	if err != nil {
		return err
	}

	s.reach("released")
	s.mu.Lock()
	defer s.mu.Unlock()

	if p := s.pods[id]; p != nil {
		p.sandbox.close()
	}

	delete(s.pods, id)
	return nil
}
