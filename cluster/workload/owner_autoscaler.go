package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// findOwnAutoscaler returns the key of the autoscaler that names a set or, having done so, names a row that does not exist.
func (c *ownerController) findOwnAutoscaler(ctx context.Context, m *managedSet) (string, error) {
	if rows := c.autoscalers.By("target", m.key); len(rows) > 0 {
		return rows[0].Value.key, nil
	}
	last, exists := c.autoscalers.Get(strings.TrimPrefix(m.status.Memory.Autoscaler, autoscalerKind+"/"))
	if !exists {
		return "", nil
	}
	_, err := c.Store.Get(ctx, manifestPrefix+last.Value.target, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return last.Value.key, nil
	}
	return "", err
}

// keepScaledReplicas returns a manifest's set with the number that an autoscaler has left, until its row is written again. So an
// autoscaler that is deleted removes no pods and no claims. While its own autoscaler lacks a target, a write does not count either:
// without that slip, its replicas would have had no effect, unless they are 0.
func (m *managedSet) keepScaledReplicas(s Set, ownAutoscaler string) Set {
	unchanged := m.invalid != nil || m.status.Observed == m.row.Mod && m.status.State != Invalid
	slipped := ownAutoscaler != "" && s.Replicas > 0 && m.status.Replicas > 0
	scales := s.Kind == Deployment || s.Kind == StatefulSet
	if !scales || s.Autoscale != nil || s.omitsReplicas() || !unchanged && !slipped || len(m.status.Templates) == 0 || s.Replicas == m.status.Replicas {
		return s
	}
	until := "until the manifest is applied again"
	if slipped {
		until = "while " + ownAutoscaler + " has no target"
	}
	s.Replicas = m.status.Replicas
	s.Unread = append(slices.Clip(s.Unread), fmt.Sprintf("spec.replicas: the %d of an autoscaler stay %s", s.Replicas, until))
	return s
}

// checkScaledReplicas refuses a rollback that would end keepScaledReplicas and thereby delete claims.
func (t *ownedRows) checkScaledReplicas(ctx context.Context, key string) error {
	row, status, err := t.readRowAndStatus(ctx, key)
	if err != nil || status.Observed != row.Mod || !status.Memory.Evaluated.IsZero() {
		return err
	}
	if s, invalid := t.decode(key, row.Value); invalid == nil && s.DeleteClaimsOnScaleDown && !s.omitsReplicas() && s.Replicas < status.Replicas {
		return fieldError(string(s.Kind), key, "spec.replicas", fmt.Sprintf(
			"is %d, and an autoscaler has left %d; apply the number that you want first, or the rollback would delete claims", s.Replicas, status.Replicas))
	}
	return nil
}

// judgeAutoscaler returns the status of an autoscaler's row. Its target has the numbers, so only trouble has a Kind.
func judgeAutoscaler(ctx context.Context, store table.Store, row raftstore.KV) (Status, error) {
	s := Status{Created: row.Create, Observed: row.Mod, State: Complete}
	a, invalid := decodeAutoscaler(row.Value)
	if invalid != nil {
		s.Kind, s.State, s.Message = autoscalerKind, Invalid, invalid.Error()
		return s, nil //nolint:nilerr // the status has it
	}
	_, err := store.Get(ctx, manifestPrefix+a.target, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		s.Kind, s.State, s.Message, err = autoscalerKind, Stalled, "its target "+a.target+" does not exist", nil
	}
	return s, err
}

// reconcileAutoscaler stores the status of an autoscaler while it is in trouble, for those who list all statuses.
func (c *ownerController) reconcileAutoscaler(ctx context.Context, key string) error {
	row, err := c.Store.Get(ctx, c.prefix+key, raftstore.Local())
	if err != nil {
		return ignoreNotFound(err) // the garbage collector deletes the status
	}
	s, err := judgeAutoscaler(ctx, c.Store, row)
	if err != nil {
		return err
	}
	statuses := Statuses(c.Store)
	switch stored, missing := statuses.Get(ctx, row.Key, raftstore.Local()); {
	case s.State != Complete && !sameStatus(s, stored.Value):
		_, err = statuses.Put(ctx, row.Key, s, c.Fenced())
	case s.State == Complete && missing == nil:
		_, err = statuses.Delete(ctx, row.Key, c.Fenced())
	}
	return err
}

// watchScaledRows queues the autoscalers of each row that changes.
func (c *ownerController) watchScaledRows(rows *table.Cache[struct{}]) func(context.Context, func(string)) error {
	return func(ctx context.Context, due func(string)) error {
		for ev, err := range rows.Watch(ctx) {
			if err != nil {
				return err
			}
			if ev.Op != clusterparts.Put && ev.Op != clusterparts.Delete {
				continue
			}
			if err := c.autoscalers.WaitRevision(ctx, c.Store.Revision()); err != nil {
				return err
			}
			for _, a := range c.autoscalers.By("target", ev.Key) {
				due(a.Value.key)
			}
		}
		return clusterparts.ErrWatchEnded
	}
}
