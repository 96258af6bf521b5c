package mover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// cleanUp is the phase Cleaning.
func (r *run) cleanUp(ctx context.Context) error {
	switch {
	case r.IsReturning:
		return r.handBack(ctx)
	case r.Discard == "":
		return r.removeStages(ctx)
	case r.Discard == r.To:
		return r.retire(ctx, r.to)
	}

	// The source has the only other copy, so the target is asked once more.
	isWhole, err := r.confirmTarget(ctx)
	switch {
	case err != nil:
		return err
	case !isWhole:
		return r.beginReturn(ctx)
	case r.from == down && !r.isCancelled:
		return waitForNode(r.From)
	}

	return r.retire(ctx, r.from)
}

// confirmTarget reports whether the target has the data of each claim that is still wanted.
func (r *run) confirmTarget(ctx context.Context) (isWhole bool, _ error) {
	if r.to == down && !r.isCancelled {
		return false, waitForNode(r.To)
	}
	if r.to != up {
		return false, nil
	}

	isWhole, err := r.hasAllData(ctx, r.To)
	if r.isCancelled && errors.As(err, new(*failure)) { // as when its disk has failed
		return false, nil
	}

	return isWhole, err
}

// hasAllData passes over the claims that have been deleted since they came to the target.
func (r *run) hasAllData(ctx context.Context, node string) (bool, error) {
	for i, p := range r.Parts {
		_, err := r.askNode(ctx, node, r.request(opFind, i))
		if err == nil {
			continue
		}
		if !errors.Is(err, ErrNoData) {
			return false, err
		}

		isWanted := false
		_, err = r.Store.Update(ctx, func(tx *raftstore.Tx) error {
			isWanted = p.isOnTx(tx, r.To)
			return nil
		})

		if err != nil || isWanted {
			return false, err
		}
	}

	return true, nil
}

// beginReturn is a write of its own, so that the source refuses a request to retire that is still on its way.
func (r *run) beginReturn(ctx context.Context) error {
	return r.update(ctx, func(_ *raftstore.Tx, stored *record) error {
		stored.Discard, stored.IsReturning = "", true
		return nil
	})
}

// handBack returns the claims to the source, which may have retired some of them already. No pod has used the target's
// copy, since the claims are still held. That copy stays all the same.
func (r *run) handBack(ctx context.Context) (err error) {
	if r.from == down && !r.isCancelled {
		return waitForNode(r.From)
	}

	canReturn := false
	if r.from == up {
		if err := r.askForEach(ctx, r.From, opReinstate); err != nil {
			return err
		}

		canReturn, err = r.hasAllData(ctx, r.From)
		if err != nil {
			return err
		}
	}

	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		owner := r.To
		if canReturn {
			owner = r.From
		}

		for _, p := range r.Parts {
			if !canReturn || !p.isOnTx(tx, r.To) {
				continue
			}
			if err := p.assignTx(tx, r.From); err != nil {
				return err
			}
		}

		stored.IsReturning = false
		stored.Failure = describeFailure(errorOf(ErrAbandoned,
			"node %s is not up, or has lost its copy; the claims are on %s", r.To, owner))
		return stored.releaseTx(tx)
	})
}

// retire has a node take its copy out of use, and lets the pods start.
func (r *run) retire(ctx context.Context, node presence) error {
	left := fmt.Sprintf("node %s is not up, so its copy stays", r.Discard)
	if node == up {
		err := r.askForEach(ctx, r.Discard, opRetire)
		switch reported, isReported := errors.AsType[*failure](err); {
		case err == nil:
			left = ""
		case isReported && !errors.Is(reported, errTryAgain):
			left = shorten("a copy that is no longer needed stays: " + err.Error())
		default:
			return err
		}
	}

	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		for _, p := range r.Parts {
			if left != "" && p.Volume == "" { // at its next start the node sets the directory aside
				tx.Put(schema.AbandonedKey(r.Discard, p.Claim), []byte(r.Cluster))
			}
		}

		stored.Discard, stored.Message = "", left
		return stored.releaseTx(tx)
	})
}

// removeStages ends the transfer. A node that cannot be asked now removes its stages by itself later.
func (r *run) removeStages(ctx context.Context) error {
	for node, state := range map[string]presence{r.From: r.from, r.To: r.to} {
		if state != up {
			continue
		}
		if err := r.askForEach(ctx, node, opClean); err != nil && ctx.Err() == nil {
			r.env.Logger.Warn("a copy of a claim is not removed yet", "error", err)
		}
	}

	return r.update(ctx, func(_ *raftstore.Tx, stored *record) error {
		stored.end()
		return nil
	})
}

func (r *record) end() {
	r.Phase, r.Ended = Succeeded, time.Now().UTC()
	if r.Failure != nil {
		r.Phase, r.Message = Failed, r.Failure.Text
	}
}

// dropAfterRestore touches no disk, since the disks may be newer than the row.
func (r *run) dropAfterRestore(ctx context.Context) error {
	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		stored.Failure = describeFailure(errorOf(ErrAbandoned, "the store was restored from a backup"))
		stored.end()
		return stored.releaseTx(tx)
	})
}
