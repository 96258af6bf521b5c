package keeper

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// handoverVariable has the descriptor of a handover. That is a file in memory, so a full disk does not matter.
const handoverVariable = "CLUSTERPARTS_KEEPER_HANDOVER"

// handover is what a keeper knows beyond its directory. Fields are only added. A program refuses a field that it does
// not know, so after a downgrade the later keeper stays, rather than losing something.
type handover struct {
	Listener passedFile           `json:"listener"`
	Pods     map[string]passedPod `json:"pods"`
	Runs     []passedRun          `json:"runs"`
}

type passedPod struct {
	Sandbox map[string]passedFile `json:"sandbox"`
	FirstID uint32                `json:"firstID"`
}

type passedRun struct {
	Ref      Ref           `json:"ref"`
	Process  passedProcess `json:"process"`
	Adopted  bool          `json:"adopted"` // its process is no child
	Stopping bool          `json:"stopping"`
	Killed   bool          `json:"killed"`
	MountNS  passedFile    `json:"mountNS"`

	Input    map[string]passedFile `json:"input"`
	Sources  map[string]passedFile `json:"sources"`
	Records  crilog.Target         `json:"records"`
	Log      passedFile            `json:"log"`
	Rotation podlog.Rotation       `json:"rotation"`

	Commands []passedCommand `json:"commands"`
	Drained  []passedFile    `json:"drained,omitempty"`
}

type passedCommand struct {
	State  CommandState `json:"state"`
	Output ringHeader   `json:"output"`

	// These are set until State has an end.
	Name    string        `json:"name"`
	Process passedProcess `json:"process"`
	Input   passedFile    `json:"input"`
	Sources []passedFile  `json:"sources"`
}

type passedProcess struct {
	ID   processID `json:"id"`
	Exit *Exit     `json:"exit"` // once it has been reaped
}

// passedFile is a descriptor that survives an exec. 0 stands for no file.
type passedFile int

// passedFiles makes such descriptors. They are copies, so that a failed upgrade only has to close them.
type passedFiles struct {
	descriptors []int
	err         error // of the last copy that has failed
}

// add takes a closed file for none.
func (p *passedFiles) add(f *os.File) passedFile {
	if descriptor(f) < 0 {
		return 0
	}

	fd, err := unix.FcntlInt(uintptr(descriptor(f)), unix.F_DUPFD, 3)
	if err != nil {
		p.err = os.NewSyscallError("dup", err)
		return 0
	}

	p.descriptors = append(p.descriptors, fd)
	return passedFile(fd)
}

func (p *passedFiles) addAll(all files) map[string]passedFile {
	passed := map[string]passedFile{}
	for name, f := range all {
		if fd := p.add(f); fd != 0 {
			passed[name] = fd
		}
	}
	return passed
}

func (p *passedFiles) close() {
	for _, fd := range p.descriptors {
		unix.Close(fd)
	}
}

func (fd passedFile) open() *os.File {
	if fd == 0 {
		return nil
	}
	unix.CloseOnExec(int(fd))
	return os.NewFile(uintptr(fd), "passed")
}

// openAll returns nil for no files.
func openAll(passed map[string]passedFile) files {
	if len(passed) == 0 {
		return nil
	}

	all := files{}
	for name, fd := range passed {
		all[name] = fd.open()
	}
	return all
}

// writeHandover returns the entry of the environment that leads to the handover. It needs the locks of upgrade, under
// which nothing changes.
func (s *server) writeHandover(passed *passedFiles) (variable string, err error) {
	h := handover{Listener: passed.add(s.listener), Pods: map[string]passedPod{}}
	for id, p := range s.pods {
		h.Pods[id] = passedPod{Sandbox: passed.addAll(p.sandbox), FirstID: p.firstID}
	}
	for _, r := range s.runs {
		if r.process != nil && r.startErr == nil { // of the others, the directory says all
			h.Runs = append(h.Runs, r.pass(passed))
		}
	}

	fd, err := unix.MemfdCreate("handover", unix.MFD_CLOEXEC)
	if err != nil {
		return "", os.NewSyscallError("memfd_create", err)
	}
	file := os.NewFile(uintptr(fd), "handover")
	defer file.Close()

	if err := json.NewEncoder(file).Encode(h); err != nil {
		return "", err
	}

	variable = fmt.Sprint(handoverVariable, "=", passed.add(file))
	return variable, passed.err
}

func (r *run) pass(passed *passedFiles) passedRun {
	r.streams.flushLog()
	p := passedRun{
		Ref:      r.ref,
		Process:  r.process.pass(),
		Adopted:  r.adopted,
		Stopping: r.freezer.isOver.Load(),
		Killed:   errors.Is(context.Cause(r.doomed), errKilled),
		MountNS:  passed.add(r.mountNS),
		Input:    passed.addAll(r.streams.input),
		Sources:  passed.addAll(r.streams.sources),
		Records:  r.streams.log.Records,
		Log:      passed.add(r.streams.log.File),
		Rotation: r.streams.log.Rotation,
		Drained:  r.commands.drain.pass(passed),
	}

	for _, c := range r.commands.list() {
		p.Commands = append(p.Commands, c.pass(passed))
	}

	return p
}

func (c *command) pass(passed *passedFiles) passedCommand {
	c.mu.Lock() // the last message of a follower may still close the input
	defer c.mu.Unlock()

	p := passedCommand{State: c.state, Output: c.output.ringHeader}
	if !c.state.Ended.IsZero() {
		return p
	}

	p.Name, p.Process, p.Input = c.execution.name, c.execution.pass(), passed.add(c.input)
	for _, source := range c.sources {
		p.Sources = append(p.Sources, passed.add(source))
	}

	return p
}

func (p *process) pass() passedProcess {
	passed := passedProcess{ID: processID{p.pid, procfs.ReadStat(p.pid).Start}}
	if chans.IsClosed(p.ended) {
		passed.Exit = &p.exit
	}
	return passed
}

// readHandover gives a new keeper a handover that has only its socket.
func readHandover() (h handover, err error) {
	value, isUpgrade := os.LookupEnv(handoverVariable)
	if !isUpgrade {
		return handover{Listener: 3}, nil
	}

	fd, err := strconv.Atoi(value)
	if err != nil {
		return h, fmt.Errorf("finding the handover: %w", err)
	}
	file := passedFile(fd).open()
	defer file.Close()

	decoder := json.NewDecoder(io.NewSectionReader(file, 0, math.MaxInt64)) // the trial shares the file's offset
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&h); err != nil {
		return h, fmt.Errorf("reading the handover: %w", err)
	}

	return h, os.Unsetenv(handoverVariable)
}

// takeOver goes on where the keeper was before its exec.
func (s *server) takeOver() error {
	s.reach("taking over")
	h, err := readHandover()
	if err != nil {
		return err
	}

	// No runtime may be called before all files are opened, since it would inherit the others.
	s.busy.Lock()
	defer s.busy.Unlock()

	s.listener = h.Listener.open()
	for id, p := range h.Pods {
		s.pods[id] = &pod{sandbox: openAll(p.Sandbox), firstID: p.FirstID}
	}
	for _, p := range h.Runs {
		if err := s.addRun(p.Ref).takeOver(p); err != nil {
			return fmt.Errorf("run %s: %w", p.Ref.ID(), err)
		}
	}

	s.reach("taken over")
	return nil
}

func (r *run) takeOver(p passedRun) (err error) {
	r.process, err = r.server.takeOverProcess(p.Process, p.Adopted)
	if err != nil {
		return err
	}
	r.adopted, r.released, r.mountNS = p.Adopted, true, p.MountNS.open()

	// The holds have ended with their connections.
	_, err = os.Lstat(r.path(frozenFile))
	r.freezer.isFrozen, r.freezer.isPaused = err == nil, r.server.dir.IsPaused(r.ref)
	r.freezer.isOver.Store(p.Stopping)

	r.streams.input = openAll(p.Input)
	r.streams.setLog(Log{Records: p.Records, File: p.Log.open(), Rotation: p.Rotation})
	for name, source := range openAll(p.Sources) {
		r.streams.copyFrom(name, source)
	}

	for _, source := range p.Drained {
		r.commands.drain.add(source.open())
	}
	for _, passed := range p.Commands {
		if err := r.newCommand(passed.State.Command).takeOver(passed); err != nil {
			return fmt.Errorf("command %s: %w", passed.State.ID, err)
		}
	}

	if p.Killed {
		r.kill(errKilled)
	}
	r.renew(0) // nobody watches it

	close(r.begun)
	go r.live()
	return nil
}

func (c *command) takeOver(p passedCommand) error {
	c.state, c.output = p.State, ring{c.path(outputSuffix), p.Output}
	close(c.begun)
	if _, err := c.run.commands.add(c); err != nil {
		return err
	}

	if !c.state.Ended.IsZero() {
		close(c.over)
		return nil
	}

	child, err := c.run.server.takeOverProcess(p.Process, false)
	if err != nil {
		return err
	}

	c.execution, c.input = &execution{process: child, run: c.run, name: p.Name, mark: c.Mark}, p.Input.open()
	c.execution.earlierOOMKills = c.run.plan.Cgroup.OOMKills()
	for _, source := range p.Sources {
		c.sources = append(c.sources, source.open())
	}
	if c.TTY {
		c.execution.terminal = c.sources[frameStdout]
	}

	go c.live()
	return nil
}

func (s *server) takeOverProcess(p passedProcess, isAdopted bool) (*process, error) {
	switch {
	case p.Exit != nil:
		reaped := &process{pid: p.ID.PID, signal: func(unix.Signal) {}, ended: make(chan struct{}), exit: *p.Exit}
		close(reaped.ended)
		return reaped, nil
	case isAdopted:
		return adoptProcess(p.ID)
	}

	return s.reaper.track(func() (int, error) { return p.ID.PID, nil })
}
