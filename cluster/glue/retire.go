package glue

import (
	"context"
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
// Errors: membership.ErrAlive while gossip sees the machine as up, which lasts a few seconds after a crash; those of
// [raftstore.Store.Forget]; a *clusterparts.FieldError as for [Discover].
func Forget(ctx context.Context, store *raftstore.Store, members *membership.Members, name string) error {
	if err := checkSameNode("glue.Forget", store, members); err != nil {
		return err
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
