package machines

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const maxCalls = 16

func (l *leader) callProvider(ctx context.Context, limit time.Duration, call func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := retry.CatchPanic(func() error { return call(limited) })
	if err != nil && ctx.Err() == nil {
		l.statsMu.Lock()
		defer l.statsMu.Unlock()
		l.stats.Failures++
	}
	return err
}

// listMachines returns nil if the Provider fails.
func (l *leader) listMachines(ctx context.Context) map[string]bool {
	listed := map[string]bool{}
	err := l.callProvider(ctx, time.Minute, func(ctx context.Context) error {
		names, err := l.Provider.List(ctx)
		for _, name := range names {
			listed[name] = true
		}
		return err
	})

	if err == nil {
		return listed
	}
	if ctx.Err() == nil {
		l.log.Warn("the machines cannot be listed", "error", err)
	}

	return nil
}

// startCall does not wait, since a cloud may take minutes. Plans leave the machine alone meanwhile.
func (l *leader) startCall(ctx context.Context, m machine, call func(context.Context, machine) error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.busy[m.name] = true
	l.calls.Go(func() {
		l.slots <- struct{}{}
		if err := call(ctx, m); err != nil && ctx.Err() == nil {
			l.log.Warn("a step of a machine has failed", "machine", m.name, "phase", m.Phase, "error", err)
		}
		<-l.slots
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.busy, m.name)
	})
}

func (l *leader) createMachine(ctx context.Context, m machine) error {
	g, known := l.findGroup(m.Group)
	if !known || l.pausedGroups()[g.Name] {
		return l.updateRecord(ctx, m.name, func(r *record) { r.Phase = deleting })
	}

	// The token has to last for the call, and then for the join.
	token, err := l.node.Credentials.CreateToken(ctx, cluster.TokenOptions{
		Role: cluster.WorkerRole,
		Name: m.name,
		TTL:  2 * l.Timeout,
		Node: new(g.operatorsPart()),
	})
	if err != nil {
		return fmt.Errorf("making its token: %w", err)
	}

	if err := l.updateRecord(ctx, m.name, func(r *record) {
		r.Tokens = append(r.Tokens, state.TokenID(token))
	}); err != nil {
		return err
	}

	wanted := Machine{
		Name:      m.name,
		Group:     g.Name,
		Cluster:   l.node.Config().Cluster,
		Join:      l.serverAddrs(),
		Token:     token,
		Resources: maps.Clone(g.Resources),
	}

	err = l.callProvider(ctx, l.Timeout, func(ctx context.Context) error { return l.Provider.Create(ctx, wanted) })
	next := created
	if ctx.Err() != nil { // the next leader asks again
		return ctx.Err()
	} else if err != nil {
		next = deleting
		l.noteDelivery(g.Name, false)
	}

	return errors.Join(err, l.updateRecord(ctx, m.name, func(r *record) { r.Phase = next }))
}

func (l *leader) serverAddrs() (addrs []string) {
	if len(l.Join) > 0 {
		return slices.Clone(l.Join)
	}
	for _, row := range l.nodes.All() {
		if s := row.Value.Status; !s.Worker && s.Addr.IsValid() {
			addrs = append(addrs, s.Addr.String())
		}
	}
	return addrs
}

// deleteMachine looks again before each step that cannot be undone: the call may have waited for its turn, and the node
// can get a pod until it is forgotten. The next plan takes such a machine back.
func (l *leader) deleteMachine(ctx context.Context, m machine) error {
	if err := l.deleteTokens(ctx, m.Tokens); err != nil {
		return err
	}

	forget := func() error {
		ctx, cancel := context.WithTimeout(ctx, l.Timeout+l.node.Config().Failover)
		defer cancel()
		// Forget would revoke the key of a worker that has its lease, and that row would stay for good.
		_, err := l.env.Store.Update(ctx, func(tx *raftstore.Tx) error { trust.DropWorkerTx(tx, m.name); return nil },
			l.env.Fenced())
		if err != nil {
			return err
		}

		// A machine that still has pods is deleted only when its provider no longer lists it.
		return l.node.ForgetWith(ctx, m.name, cluster.RemoveOptions{Force: true})
	}

	destroy := func() error {
		return l.callProvider(ctx, l.Timeout, func(ctx context.Context) error { return l.Provider.Delete(ctx, m.name) })
	}

	for _, step := range []func() error{forget, destroy} {
		row, err := l.records.Get(ctx, m.name) // it fails without a majority, and shows what a later leader has decided
		if err = errors.Join(err, l.catchUp(ctx)); err != nil {
			return err
		}

		l.observeNode(&m)
		if row.Value.Phase != deleting || m.isInUse() {
			return nil
		}

		if err := step(); err != nil {
			return err
		}
	}

	return l.updateRecord(ctx, m.name, func(r *record) { r.Phase, r.Tokens = deleted, nil })
}

// pause keeps a group that fails out of the plans, so that the next best is tried.
type pause struct {
	length time.Duration
	until  time.Time
}

func (l *leader) noteDelivery(group string, succeeded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.pauses[group]; time.Now().Before(p.until) { // the machines of one plan count once
		return
	} else if length := min(max(2*p.length, 6*l.Interval), 2*l.Timeout); !succeeded {
		l.pauses[group] = pause{length, time.Now().Add(length)}
	} else {
		delete(l.pauses, group)
	}
}

func (l *leader) pausedGroups() map[string]bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	paused := map[string]bool{}
	for group, p := range l.pauses {
		paused[group] = time.Now().Before(p.until)
	}
	return paused
}
