package keeper

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A run is frozen while it is paused or held. A pause lasts until it is ended, whoever dies meanwhile. A hold lasts as
// long as its connection, so the death of either side ends it.
const (
	opPause  = "pause"
	opResume = "resume"
	opHold   = "hold" // answered with the PID once the run is frozen, and again when the hold has ended

	frozenFile = "frozen" // exists from before the run may be frozen until it has been thawed
	pausedFile = "paused" // exists while the run is frozen for a pause
)

// freezePatience is how long the processes may take to stop. One that takes longer is stuck in the kernel.
const freezePatience = 10 * time.Second

var errStopping = errors.New("the container is being stopped")

// freezer is the part of a run for pauses and holds.
type freezer struct {
	isOver atomic.Bool // the run has been asked to stop

	// Held across the runtime's pause and resume, and shared across the start of a command, which would be frozen
	// halfway. A kill does without it.
	mu       sync.RWMutex
	isPaused bool
	isFrozen bool
	holds    int
	released chan struct{} // closed when holds is 0 again
}

// SetPaused pauses or resumes a run. It needs FeatureFreeze.
func (c *Client) SetPaused(ctx context.Context, ref Ref, paused bool) error {
	if paused {
		return c.await(ctx, message{Op: opPause, Ref: ref})
	}
	return c.await(ctx, message{Op: opResume, Ref: ref})
}

// IsPaused reports whether a run is frozen for a pause. It needs no keeper.
func (d Dir) IsPaused(ref Ref) bool {
	_, err := os.Lstat(filepath.Join(d.Run(ref), pausedFile))
	return err == nil
}

// WhileFrozen holds a run for a call of work, and fails unless the run was frozen throughout. It needs FeatureFreeze.
func (c *Client) WhileFrozen(ctx context.Context, ref Ref, work func() error) error {
	call, err := c.call(ctx, message{Op: opHold, Ref: ref})
	if err != nil {
		return err
	}
	defer call.Close()

	if err := call.awaitAnswer(ctx); err != nil {
		return fmt.Errorf("freezing the container: %w", err)
	}
	if err := work(); err != nil {
		return err
	}

	call.tell(message{Op: opLeave})
	if err := call.awaitAnswer(ctx); err != nil {
		return fmt.Errorf("keeping the container frozen: %w", err)
	}

	return nil
}

func (c *Call) awaitAnswer(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case event, alive := <-c.Events:
		if !alive {
			return ErrGone
		} else if event.Error != "" {
			return errors.New(event.Error)
		}
		return nil
	}
}

func (s *server) serveFreezer(c *net.UnixConn, m message) error {
	ctx := whileConnected(c)

	// A new keeper may get this call before the node watches the run again.
	r, err := s.running(m.Ref)
	for err != nil && s.dir.HasProcess(m.Ref) && retry.Sleep(ctx, 5*time.Millisecond) {
		r, err = s.running(m.Ref)
	}

	switch {
	case err != nil && m.Op == opResume:
		return nil
	case err != nil:
		return err
	case m.Op == opPause:
		return r.pause(ctx)
	case m.Op == opResume:
		return r.resume()
	}

	if err := r.beginHold(ctx); err != nil {
		return err
	}

	answer(c, Event{PID: r.process.pid})
	<-ctx.Done()
	return r.endHold()
}

func (r *run) pause(ctx context.Context) error {
	r.freezer.mu.Lock()
	defer r.freezer.mu.Unlock()

	if err := r.freeze(ctx); err != nil {
		return err
	}
	if err := os.WriteFile(r.path(pausedFile), nil, 0o600); err != nil {
		return errors.Join(fmt.Errorf("recording the pause: %w", err), r.thawUnlessNeeded())
	}

	r.freezer.isPaused = true
	r.server.reach("paused")
	return nil
}

func (r *run) resume() error {
	r.freezer.mu.Lock()
	defer r.freezer.mu.Unlock()

	if err := os.Remove(r.path(pausedFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("recording the end of the pause: %w", err)
	}

	r.freezer.isPaused = false
	return r.thawUnlessNeeded()
}

func (r *run) beginHold(ctx context.Context) error {
	f := &r.freezer
	f.mu.Lock()
	defer f.mu.Unlock()

	if err := r.freeze(ctx); err != nil {
		return err
	}

	f.holds++
	if f.holds == 1 {
		f.released = make(chan struct{})
	}

	return nil
}

func (r *run) endHold() error {
	f := &r.freezer
	f.mu.Lock()
	defer f.mu.Unlock()

	f.holds--
	if f.holds == 0 {
		close(f.released)
	}

	if r.isEnding() {
		return errStopping
	}

	err := r.thawUnlessNeeded()
	if err != nil { // unlike a resume, nobody would try again
		r.forceThaw()
	}

	return err
}

// isEnding, like freeze, thawUnlessNeeded and forceThaw, is called with the freezer's lock.
func (r *run) isEnding() bool {
	return r.freezer.isOver.Load() || r.doomed.Err() != nil || chans.IsClosed(r.process.ended)
}

// freeze leaves the run thawed if it fails.
func (r *run) freeze(ctx context.Context) error {
	switch {
	case ctx.Err() != nil: // the client has given up, and may have resumed the run since
		return ctx.Err()
	case r.isEnding():
		return errStopping
	case r.freezer.isFrozen:
		return nil
	}

	if err := os.WriteFile(r.path(frozenFile), nil, 0o600); err != nil {
		return fmt.Errorf("recording that the container is frozen: %w", err)
	}
	if r.freezer.isOver.Load() { // thawForGood may have missed the file
		_ = os.Remove(r.path(frozenFile))
		return errStopping
	}

	r.server.reach("freezing")
	err := r.callFreezer("pause")
	if r.doomed.Err() != nil { // the kill may have come too early to find anything frozen
		r.plan.Cgroup.KillFrozen()
		err = errStopping
	}
	if err != nil {
		r.forceThaw()
		return err
	}

	r.freezer.isFrozen = true
	r.server.reach("frozen")
	return nil
}

func (r *run) thawUnlessNeeded() error {
	if f := &r.freezer; !f.isFrozen || f.isPaused || f.holds > 0 {
		return nil
	}

	r.server.reach("thawing")
	if err := r.callFreezer("resume"); err != nil {
		return err
	}

	r.server.reach("thawed")
	r.freezer.isFrozen = false
	_ = os.Remove(r.path(frozenFile)) // if it stays, the next keeper thaws the run once more
	return nil
}

// forceThaw is for a run in any state.
func (r *run) forceThaw() {
	_ = os.Remove(r.path(pausedFile)) // it may have none
	_ = r.callFreezer("resume")       // it may not be frozen
	r.plan.Cgroup.Thaw()

	_ = os.Remove(r.path(frozenFile))
	r.freezer.isPaused, r.freezer.isFrozen = false, false
}

// callFreezer goes through the runtime, since a sandbox stops its processes by itself.
func (r *run) callFreezer(command string) error {
	runtime.LockOSThread() // for Pdeathsig
	defer runtime.UnlockOSThread()

	r.calling.Lock()
	defer r.calling.Unlock()

	if chans.IsClosed(r.process.ended) {
		return errStopping
	}

	ctx, cancel := context.WithTimeout(context.Background(), freezePatience)
	defer cancel()

	if err := r.callRuntime(ctx, nil, command, r.ref.ID()); err != nil {
		return err
	}

	for r.plan.Cgroup.IsFreezing() { // crun does not wait for that
		if !retry.Sleep(ctx, time.Millisecond) {
			return fmt.Errorf("a process of the container has not stopped within %v", freezePatience)
		}
	}

	return nil
}

// adoptFreezer keeps an earlier keeper's pause. It ends that keeper's holds, and undoes what it had only begun.
func (r *run) adoptFreezer() {
	r.freezer.mu.Lock()
	defer r.freezer.mu.Unlock()

	if r.server.dir.IsPaused(r.ref) {
		r.freezer.isPaused, r.freezer.isFrozen = true, true
	} else if _, err := os.Lstat(r.path(frozenFile)); err == nil {
		r.forceThaw()
	}
}

// thawForGood lets a run that is to stop handle its signal.
func (r *run) thawForGood() {
	// The start of a command has the lock, and can hang for runtimePatience. That must not use up the grace period.
	r.freezer.isOver.Store(true)
	if _, err := os.Lstat(r.path(frozenFile)); errors.Is(err, fs.ErrNotExist) {
		return
	}

	r.freezer.mu.Lock()
	defer r.freezer.mu.Unlock()

	if r.freezer.isFrozen {
		r.forceThaw()
	}
}

// whileThawed keeps the run from being frozen during start, which starts a command. It waits for the end of holds.
func (r *run) whileThawed(start func() error) error {
	f := &r.freezer
	f.mu.RLock()
	defer f.mu.RUnlock()

	for f.isFrozen && !f.isPaused && f.holds > 0 {
		released := f.released
		f.mu.RUnlock()
		<-released
		f.mu.RLock()
	}

	if f.isFrozen {
		return session.ErrPaused
	}
	return start()
}
