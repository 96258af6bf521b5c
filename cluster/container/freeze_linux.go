package container

import (
	"context"
	"errors"
	"fmt"
)

// setPaused is a runner.PauseFunc.
func (t *target) setPaused(ctx context.Context, paused bool) error {
	err := t.checkFreezer()
	if errors.Is(err, errors.ErrUnsupported) && !paused { // so it has never been frozen
		return nil
	} else if err != nil {
		return err
	}

	return t.keeper.SetPaused(ctx, t.ref, paused)
}

func (t *target) isPaused() bool { return t.dir.IsPaused(t.ref) }

// whileFrozen freezes the container for a call of work. Probes and new commands wait meanwhile. A pause may begin and
// end at any time, and the container goes on when neither needs it frozen, also if this process or the keeper dies.
// whileFrozen fails unless the container was frozen throughout. With errors.ErrUnsupported it has not called work.
func (t *target) whileFrozen(ctx context.Context, work func(context.Context) error) error {
	if t.session.Err() != nil {
		return errNotRunning
	}
	if err := t.checkFreezer(); err != nil {
		return err
	}

	if agent, fromNode := t.pod.Agent.(interface{ SuspendProbes() func() }); fromNode {
		resume := agent.SuspendProbes()
		defer resume()
	}

	return t.keeper.WhileFrozen(ctx, t.ref, func() error { return work(ctx) })
}

func (t *target) checkFreezer() error {
	if !t.group.CanFreeze() && t.dir.HasProcess(t.ref) {
		return fmt.Errorf("the node has no cgroup that can freeze the container: %w", errors.ErrUnsupported)
	}

	err := t.checkKeeper()
	if errors.Is(err, errKeeperTooOld) {
		return fmt.Errorf("%w: %w", err, errors.ErrUnsupported)
	}

	return err
}
