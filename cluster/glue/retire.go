package glue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Retire takes this machine out of its cluster for good, and closes the store and the member. It returns nil only when
// the machine can be switched off. Any number of machines may retire at once, down to the last one. [Discover] returns
// raftstore.ErrRemoved meanwhile; wait for Retire before you close the member.
//
// Errors: those of [raftstore.Store.Retire], after which the machine keeps running; those of
// [membership.Members.Leave]; a *clusterparts.FieldError as for [Discover].
func Retire(ctx context.Context, store *raftstore.Store, members *membership.Members) error {
	if err := checkSameNode("glue.Retire", store, members); err != nil {
		return err
	}
	if err := store.Retire(ctx); err != nil {
		return err
	}

	// The end of the store often cancels the context of a whole program.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return members.Leave(ctx)
}

// Forget removes a lost machine from gossip and from the store, also if gossip no longer knows the machine. Call it on
// any other machine. It returns nil if neither knows the name, and may be repeated after an error.
//
// Gossip takes some seconds to notice a crash. Forget waits for that until ctx ends, or for a minute without a
// deadline.
//
// Errors: membership.ErrAlive if the machine is still up then, has restarted meanwhile, or is this one; those of
// [raftstore.Store.Forget]; a *clusterparts.FieldError as for [Discover].
func Forget(ctx context.Context, store *raftstore.Store, members *membership.Members, name string) error {
	if err := checkSameNode("glue.Forget", store, members); err != nil {
		return err
	}

	if err := awaitDown(ctx, members, name); err != nil {
		return fmt.Errorf("glue: forgetting %s: %w", name, err)
	}

	// Gossip's mark cannot be taken back.
	if err := store.CheckForget(ctx, name); err != nil {
		return err
	}
	if err := members.Forget(ctx, name); err != nil {
		return err
	}
	return store.Forget(ctx, name)
}

var errStillUp = fmt.Errorf("%w; retire the machine, or switch it off first", membership.ErrAlive)

func awaitDown(ctx context.Context, members *membership.Members, name string) error {
	first, _ := members.Member(name)
	if !first.State.Up() {
		return nil
	}
	if name == members.Self().Name {
		return errStillUp
	}

	wait := ctx
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		wait = limited
	}

	for _, err := range members.Watch(wait) {
		switch now, _ := members.Member(name); {
		case err != nil && wait.Err() == nil:
			return err
		case !now.State.Up():
			return nil
		case now.Boot != first.Boot:
			return errStillUp
		}
	}

	return errors.Join(errStillUp, ctx.Err())
}
