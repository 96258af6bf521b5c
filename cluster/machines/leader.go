package machines

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const recordPrefix = workload.Prefix + "machines/"

// leader is the addon during one term.
type leader struct {
	*addon
	env     *workload.Env
	records *table.Table[record]
	nodes   *table.Cache[cluster.NodeInfo]
	claims  *table.Cache[workload.Claim]
	volumes *table.Cache[workload.PersistentVolume]
	history map[string]*history // by machine

	clusterID string // the store's, which a restore changes

	calls sync.WaitGroup
	slots chan struct{}

	mu     sync.Mutex
	busy   map[string]bool  // by machine
	pauses map[string]pause // by group
}

// history is what this leader has seen of a machine. It compares no clock with another node's.
type history struct {
	phase               phase
	inPhase, idle, lost stopwatch
	missed              int
}

type stopwatch struct{ since time.Time }

// observe returns for how long a condition has held.
func (s *stopwatch) observe(holds bool) time.Duration {
	if !holds {
		s.since = time.Time{}
		return 0
	}
	if s.since.IsZero() {
		s.since = time.Now()
	}
	return time.Since(s.since)
}

const byNode = "node"

func (a *addon) lead(ctx context.Context, env *workload.Env) (err error) {
	l := &leader{
		addon:     a,
		env:       env,
		records:   table.New[record](env.Store, recordPrefix),
		clusterID: a.node.Store.Stats().Cluster,
		slots:     make(chan struct{}, maxCalls),
		busy:      map[string]bool{},
		pauses:    map[string]pause{},
	}

	l.nodes, err = table.OpenCache(ctx, a.node.Nodes)
	if err != nil {
		return err
	}
	defer l.nodes.Close()

	l.claims, err = table.OpenCache(ctx,
		table.New(env.Store, env.Claims.Prefix(), table.Index[workload.Claim]{Name: byNode, Keys: nodesOfClaim}))
	if err != nil {
		return err
	}
	defer l.claims.Close()

	volumes := table.New(env.Store, env.PersistentVolumes.Prefix(), table.Index[workload.PersistentVolume]{
		Name: byNode,
		Keys: nodesOfVolume,
	})

	l.volumes, err = table.OpenCache(ctx, volumes)
	if err != nil {
		return err
	}
	defer l.volumes.Close()
	defer a.countMachines(nil, 0)
	defer l.calls.Wait()

	for retry.Sleep(ctx, a.Interval) {
		if err := retry.CatchPanic(func() error { return l.reconcile(ctx) }); err != nil && ctx.Err() == nil {
			a.log.Warn("the plan for the machines was not carried out", "error", err)
		}
	}

	return nil
}

// nodesOfClaim has none for a deleted claim, whose row would wait for a machine that is gone.
func nodesOfClaim(c workload.Claim) []string {
	if c.Status.Deleting {
		return nil
	}
	return strings.Fields(c.Status.Node + " " + strings.ReplaceAll(c.Status.AlsoOn, ",", " "))
}

func nodesOfVolume(v workload.PersistentVolume) []string {
	if v.Status.Phase == workload.VolumeDeleting {
		return nil
	}

	nodes := strings.Fields(v.Node)
	for _, term := range v.Nodes {
		for _, r := range slices.Concat(term.Labels, term.Names) {
			if r.Operator == clusterparts.OpIn { // whatever the key: CSI drivers have their own for a node's name
				nodes = append(nodes, r.Values...)
			}
		}
	}

	slices.Sort(nodes)
	return slices.Compact(nodes)
}

func (l *leader) reconcile(ctx context.Context) (err error) {
	listed := l.listMachines(ctx)
	p := planner{Config: &l.Config}

	p.machines, err = l.observeMachines(ctx, listed)
	if err != nil {
		return err
	}

	l.countMachines(p.machines, len(listed))
	p.paused, p.fork = l.pausedGroups(), l.env.ForkScheduler()
	plan, err := p.makePlan()
	errs, changed := []error{err}, map[string]bool{}

	for _, name := range plan.needed {
		l.history[name].idle.observe(false)
	}

	for _, m := range p.machines {
		if m.isListed && !m.WasListed {
			errs = append(errs, l.updateRecord(ctx, m.name, func(r *record) { r.WasListed = true }))
		}
	}

	for _, t := range plan.transitions {
		errs, changed[t.name] = append(errs, l.applyTransition(ctx, t)), true
	}

	for _, m := range p.machines {
		switch {
		case m.isBusy || changed[m.name]:
		case m.Phase == requested:
			l.startCall(ctx, m, l.createMachine)
		case m.Phase == deleting:
			l.startCall(ctx, m, l.deleteMachine)
		}
	}

	for group, count := range plan.add {
		l.log.Info("adding machines", "group", group, "count", count)
		for range count {
			m := machine{
				name:   group + "-" + strings.ToLower(rand.Text()[:10]),
				record: record{Group: group, Phase: requested},
			}
			if _, err := l.records.Put(ctx, m.name, m.record, l.env.Fenced()); err != nil {
				return err
			}
			l.startCall(ctx, m, l.createMachine)
		}
	}

	return errors.Join(errs...)
}

// observeMachines takes a nil list for one that has failed.
func (l *leader) observeMachines(ctx context.Context, listed map[string]bool) (all []machine, err error) {
	l.mu.Lock()
	busy := maps.Clone(l.busy) // before the records, which a call writes before it ends
	l.mu.Unlock()

	for row, err := range l.records.All(ctx) {
		if err != nil {
			return nil, err
		}
		all = append(all, machine{name: row.Key, record: row.Value, isBusy: busy[row.Key], isListed: listed[row.Key]})
	}

	if err := l.catchUp(ctx); err != nil {
		return nil, err
	}

	histories := map[string]*history{}
	for i := range all {
		m := &all[i]
		l.observeNode(m)

		h := l.history[m.name]
		if h == nil || h.phase != m.Phase {
			h = &history{phase: m.Phase}
		}

		h.missed++
		if listed == nil || m.isListed {
			h.missed = 0
		}

		histories[m.name], m.missed, m.inPhaseFor = h, h.missed, h.inPhase.observe(true)
		m.idleFor, m.lostFor = h.idle.observe(m.isIdle(l.IdleBelow)),
			h.lost.observe(m.node.Status.State == cluster.Lost)
	}

	l.history = histories
	return all, nil
}

func (l *leader) catchUp(ctx context.Context) error {
	rev := l.env.Store.Revision()
	return errors.Join(l.nodes.WaitRevision(ctx, rev), l.env.PodCache.WaitRevision(ctx, rev),
		l.claims.WaitRevision(ctx, rev), l.volumes.WaitRevision(ctx, rev))
}

func (l *leader) observeNode(m *machine) {
	row, _ := l.nodes.Get(m.name)
	m.node, m.nodeRevision, m.pods = row.Value, row.Revision, nil
	m.hasData = len(l.claims.By(byNode, m.name))+len(l.volumes.By(byNode, m.name)) > 0
	for _, row := range l.env.PodCache.By(workload.ByNode, m.name) {
		m.hasData = m.hasData || row.Value.HoldsFiles()
		if p := row.Value; p.Origin.Kind != workload.DaemonSet && !p.Finished() {
			m.pods = append(m.pods, p)
		}
	}

	if id := m.node.Status.Cluster; id != "" && id != l.clusterID {
		// Not back since a restore: it may have data that the backup lacks.
		m.hasData = true
	}
}

// applyTransition does nothing if the node's row has changed since the plan.
func (l *leader) applyTransition(ctx context.Context, t transition) error {
	if err := l.deleteTokens(ctx, t.Tokens); err != nil {
		return err
	}

	_, err := l.env.Store.Update(ctx, func(tx *raftstore.Tx) error {
		wasLeaving := t.Phase == draining || t.Phase == deleting
		if t.nodeRevision != 0 && (t.to == draining || wasLeaving && t.to != deleting) {
			err := l.node.Nodes.UpdateTx(tx, t.name, func(n *cluster.NodeInfo) error {
				n.Draining = t.to == draining
				return nil
			})
			if err != nil {
				return err
			}
		}

		if t.to == dropped {
			return l.records.DeleteTx(tx, t.name)
		}

		return l.records.UpdateTx(tx, t.name, func(r *record) error { r.Phase, r.Tokens = t.to, nil; return nil })
	}, l.env.Fenced(), raftstore.If(raftstore.Cond{Key: l.node.Nodes.Prefix() + t.name, Number: t.nodeRevision}))

	if errors.Is(err, raftstore.ErrConflict) || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	if t.why != "" {
		l.log.Info("a machine changes its phase", "machine", t.name, "phase", t.to, "reason", t.why)
	}
	if t.Phase == created {
		l.noteDelivery(t.Group, t.to != deleting)
	}
	if t.to == deleting {
		l.startCall(ctx, machine{name: t.name, record: record{Group: t.Group, Phase: deleting}}, l.deleteMachine)
	}

	return nil
}

func (l *leader) updateRecord(ctx context.Context, name string, change func(*record)) error {
	_, err := l.records.Update(ctx, name, func(r *record) error { change(r); return nil }, l.env.Fenced())
	return err
}

// deleteTokens does not revoke them, which would leave a row for each machine.
func (l *leader) deleteTokens(ctx context.Context, ids []string) error {
	for _, id := range ids {
		_, err := l.env.Store.Delete(ctx, schema.WorkerTokens+id, l.env.Fenced())
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
	}
	return nil
}
