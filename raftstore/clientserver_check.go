package raftstore

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// checkBeforeCall applies Config.CheckClients to a call that begins. A replica that lags, as one may after a
// restart, would permit too much, so it catches up first. Calls that work without a leader cannot; those that read keys
// check again once they have read.
func (c *clientCall) checkBeforeCall(ctx context.Context) error {
	if c.guest != nil {
		return c.admitGuestCall()
	}
	if c.store.node.cfg.CheckClients == nil {
		return nil
	}

	// The check would wait for a leader, and most of the log may not be applied.
	if c.Kind == callBackupLocal && !c.store.node.replica.isSynced() {
		return c.denyLocalBackup("has had no leader since it crashed")
	}

	err := c.checkByReplica(ctx)
	switch c.Kind {
	case callGet, callRange, callQuery, callCount, callRevision, callHistory, callHistoryInOpOrder, callHash, callPeers,
		callStats, callChildren, callLeader, callBackupLocal, callList:
		return err
	}

	if err == nil {
		_, err = c.store.reads.linearizableView(ctx)
	}
	if err == nil {
		err = c.checkByReplica(ctx)
	}

	return err
}

// checkByReplica goes by a state that is at least as new as all that the call has read.
func (c *clientCall) checkByReplica(ctx context.Context) error {
	if c.store.node.cfg.CheckClients == nil || c.guest != nil {
		return nil
	}

	err := c.store.node.cfg.CheckClients(ctx, c.store)
	switch {
	case err == nil:
		return nil
	case c.store.life.isStopping(): // the client goes on with another node
		return c.store.life.stopReason()
	case ctx.Err() != nil:
		return ctx.Err()
	}

	// Not wrapped: a client would take ErrNotFound for its call's outcome.
	return fmt.Errorf("%w: %s", ErrDenied, err.Error())
}

// viewForLocalBackup returns a view with all writes that are in the log. CheckClients sees only what is applied, and
// the rest of the log may have the change that shuts the client out. So with CheckClients it fails unless they are
// applied.
func (c *clientCall) viewForLocalBackup(ctx context.Context) (*mvcc.View, error) {
	n := c.store.node
	if n.cfg.CheckClients == nil {
		return c.store.viewOfWholeLog(ctx), nil
	}

	// A busy node always has entries that are not applied yet, and its leader is about to commit them.
	last := n.dir.Log.Last()
	for {
		v := n.fsm.View()
		if v.Applied >= last || !n.dir.HasCommandsAfter(v.Applied) {
			return v, nil
		}

		if leader, _ := n.Leader(); leader == "" {
			if whole := c.store.viewOfWholeLog(ctx); whole.Rev == v.Rev { // the rest changes no key
				return whole, nil
			}
			return nil, c.denyLocalBackup("has writes that it cannot apply without a leader")
		}

		if err := n.pauseForLeader(ctx); err != nil {
			return nil, err
		}
	}
}

func (c *clientCall) denyLocalBackup(why string) error {
	return fmt.Errorf("%w: %s %s, so it cannot check clients; "+
		"back it up in its own process, or stop it and back up its directory", ErrDenied, c.store.node.cfg.Name, why)
}
