package proxy

import (
	"cmp"
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts"
)

// Follow applies the services of a watch until ctx ends, and then returns nil. Follow collects events until the first
// Synced, and applies them in one step as a complete snapshot. After an error, Follow may be called again, which
// repairs the data plane. A second concurrent call returns ErrFollowing.
func (p *Proxy) Follow(ctx context.Context, watch clusterparts.Watch[clusterparts.Service]) error {
	if !p.following.CompareAndSwap(false, true) {
		return cmp.Or(p.checkWritable(), ErrFollowing)
	}
	defer p.following.Store(false)

	followCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(p.ctx, func() { cancel(context.Cause(p.ctx)) })()

	snapshot := map[string]bool{} // keys of the initial snapshot; nil once it is applied
	err := clusterparts.Follow(followCtx, func(rev uint64) error {
		if snapshot != nil {
			if err := p.applySnapshot(followCtx, snapshot); err != nil {
				return err
			}
			snapshot = nil
		}
		p.reached.Set(rev)
		return nil
	}, clusterparts.In(watch,
		func(s clusterparts.Service) error {
			if snapshot != nil {
				snapshot[s.Key()] = true
			}
			return p.setServices(followCtx, []clusterparts.Service{s}, snapshot != nil)
		},
		func(key string) error {
			delete(snapshot, key)
			return p.deleteService(followCtx, key, snapshot != nil)
		}))

	switch {
	case ctx.Err() != nil:
		return nil
	case p.ctx.Err() != nil:
		return context.Cause(p.ctx)
	}

	return err
}

// applySnapshot applies the deferred changes as a full sync, removing the services that are not in the snapshot.
func (p *Proxy) applySnapshot(ctx context.Context, snapshot map[string]bool) error {
	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	for key := range p.table.services {
		if !snapshot[key] {
			p.table.putService(key, nil, true)
			p.serviceRemoved(key)
		}
	}

	c := p.table.changeToTable(&p.table)
	c.fullSync = true
	if err := p.applyToPlane(ctx, c); err != nil {
		return fmt.Errorf("proxy: applying the first snapshot: %w", err)
	}

	p.table.markApplied()
	p.deferring = false
	p.updateStats(func(s *Stats) { s.Changes++ })
	p.publishSizes()
	return nil
}

// WaitRevision waits until Follow has reached a revision and that revision is in effect for new connections.
// WaitRevision fails if ctx ends or the Proxy closes first. The first Synced or Apply reaches revision 0.
func (p *Proxy) WaitRevision(ctx context.Context, rev uint64) error { return p.reached.Wait(ctx, rev) }
