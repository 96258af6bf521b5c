package keeper

import (
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/errorkind"
	"golang.org/x/sys/unix"
)

// commandTable has the started commands of a run, and what they share with its other commands. The zero value works.
type commandTable struct {
	drain drain
	ooms  oomLedger

	trimming sync.Mutex // held across trimOutput, or two writers would both drop the same excess

	mu     sync.Mutex
	byID   map[string]*command
	closed bool
}

// add does nothing if the ID is in use.
func (t *commandTable) add(c *command) (added bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case t.closed:
		return false, ErrNotRunning
	case t.byID[c.ID] != nil:
		return false, nil
	case len(t.byID) >= session.MaxCommands:
		return false, fmt.Errorf("the container has %d commands: %w", len(t.byID), session.ErrLimit)
	case t.byID == nil:
		t.byID = map[string]*command{}
	}

	t.byID[c.ID] = c
	return true, nil
}

func (t *commandTable) forget(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, id)
}

// find returns nil for a free ID. It waits for a command that is being started, since that may fail.
func (t *commandTable) find(id string) *command {
	var awaited *command
	for {
		t.mu.Lock()
		c := t.byID[id]
		t.mu.Unlock()

		if c == nil || c == awaited {
			return c
		}

		<-c.begun
		awaited = c
	}
}

// list returns the commands in the order of their IDs.
func (t *commandTable) list() (all []*command) {
	t.mu.Lock()
	ids := slices.Sorted(maps.Keys(t.byID))
	t.mu.Unlock()

	for _, id := range ids {
		if c := t.find(id); c != nil {
			all = append(all, c)
		}
	}

	return all
}

// close follows the end of the run. Afterwards no command writes to the run's directory.
func (t *commandTable) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()

	for _, c := range t.list() {
		_ = c.kill() // the run's removal reports a process that stays
	}
	t.drain.close()
}

// adoptCommands takes over the records and the output that a dead keeper has left. It follows killLostExecutions.
func (r *run) adoptCommands() {
	for _, file := range r.listFiles(commandPrefix) {
		var state CommandState
		id, extension, _ := strings.Cut(strings.TrimPrefix(file, commandPrefix), ".")
		isRecorded := readJSON(r.path(commandPrefix+id+recordSuffix), &state) && state.ID == id

		if suffix := "." + extension; isRecorded && suffix == recordSuffix {
			r.adoptCommand(state)
		} else if !isRecorded || suffix != outputSuffix && suffix != GivenSuffix {
			_ = os.Remove(r.path(file)) // it goes with the run's directory
		}
	}
}

func (r *run) adoptCommand(state CommandState) {
	c := r.newCommand(state.Command)
	c.state = state
	c.output = loadRing(c.path(outputSuffix))
	if state.Ended.IsZero() {
		c.conclude(time.Now(), LostExit)
	}

	close(c.begun)
	close(c.over)
	_, _ = r.commands.add(c) // the dead keeper had the same limit
}

// serveCommand answers the calls that begin with opCommandPrefix.
func (s *server) serveCommand(conn *net.UnixConn, m message) error {
	r, err := s.running(m.Ref)
	if err != nil {
		return err
	}

	switch {
	case m.Op == opListCommands:
		for _, c := range r.commands.list() {
			answer(conn, Event{Command: new(c.report())})
		}
		return nil
	case !isName(m.Command.ID) || strings.Contains(m.Command.ID, "."):
		return fmt.Errorf("%q names no command", m.Command.ID)
	case m.Op == opStartCommand:
		return r.startCommand(m.Command, m.Process)
	}

	c := r.commands.find(m.Command.ID)
	if c == nil {
		return session.ErrNoCommand
	}

	switch m.Op {
	case opFollowCommand:
		return c.serveFollower(conn, m.Follow, m.files.take(fileFrames))
	case opSignalCommand:
		return c.signal(unix.Signal(m.Signal))
	case opRemoveCommand:
		return c.remove()
	}

	return fmt.Errorf("the keeper knows no call %q", m.Op)
}

func (r *run) startCommand(described Command, description string) (err error) {
	described.Mark = r.newMark()
	c := r.newCommand(described)
	defer close(c.begun)

	for added := false; !added; {
		switch other := r.commands.find(c.ID); {
		case other != nil && other.Digest == c.Digest:
			return nil
		case other != nil:
			return errorkind.New("another command has the ID", fs.ErrExist)
		case description == "":
			return session.ErrNoCommand
		}

		added, err = r.commands.add(c)
		if err != nil {
			return err
		}
	}

	if err := c.start(description); err != nil {
		c.discard()
		return fmt.Errorf("%w: %w", ErrNotStarted, err)
	}

	return nil
}
