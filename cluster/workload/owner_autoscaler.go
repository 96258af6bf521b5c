package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// nameAsTarget returns how an autoscaler names a set, or "" if none can scale it.
func (c *ownerController) nameAsTarget(ctx context.Context, m *managedSet) string {
	if c.prefix == manifestPrefix {
		return m.key
	}

	kind := m.set.effectiveKind()
	if c.prefix != setPrefix || m.set.Autoscale != nil || kind != Deployment && kind != StatefulSet {
		return ""
	}

	target := string(kind) + "/" + m.key
	if _, err := c.Store.Get(ctx, manifestPrefix+target, raftstore.Local()); err == nil {
		return m.key // which no autoscaler names, so it keeps the number that one has left
	}

	return target
}

// findTarget returns the row that an autoscaler names: a manifest, or else a Set of that kind. Errors: those of get.
func findTarget(get func(key string) (raftstore.KV, error), target string) (raftstore.KV, error) {
	row, missing := get(manifestPrefix + target)
	if !errors.Is(missing, raftstore.ErrNotFound) {
		return row, missing
	}

	row, err := get(setPrefix + splitSetKey(target))
	if err != nil {
		return row, err
	}

	var s struct{ Kind Kind }
	if json.Unmarshal(row.Value, &s) != nil || !strings.HasPrefix(target, string(cmp.Or(s.Kind, Deployment))+"/") {
		return raftstore.KV{}, missing
	}

	return row, nil
}

func findLocalTarget(ctx context.Context, store table.Store, target string) (raftstore.KV, error) {
	return findTarget(func(key string) (raftstore.KV, error) { return store.Get(ctx, key, raftstore.Local()) }, target)
}

// findOwnAutoscaler returns the key of the autoscaler that names a set or, having done so, still keeps the set's
// replicas from having an effect. Then until says for how long.
func (c *ownerController) findOwnAutoscaler(
	ctx context.Context, m *managedSet, target string,
) (key, until string, err error) {
	if rows := c.autoscalers.By("target", target); len(rows) > 0 {
		return rows[0].Value.key, "", nil
	}

	key = m.status.Memory.Autoscaler
	if key == "" {
		return "", "", nil
	}

	last, exists := c.autoscalers.Get(strings.TrimPrefix(key, autoscalerKind+"/"))
	if exists && !last.Value.isForeign {
		if _, err := findLocalTarget(ctx, c.Store, last.Value.target); err != nil {
			return key, "while " + key + " has no target", ignoreNotFound(err)
		}
	}

	switch written := m.isRewritten(); {
	case written && c.changesReplicas(ctx, m):
	case exists && m.set.DeleteClaimsOnScaleDown: // each later Apply of the same text would repeat a slip
		return key, "until the number is changed, since " + key + " names another set", nil
	case exists && (!written || m.row.Mod <= last.Revision):
		return key, untilApplied, nil
	case !exists && written: // the controller sees two writes at once, and the row's may have been the first
		_, err := c.Store.Get(ctx, manifestPrefix+key, raftstore.AtRevision(m.row.Mod))
		if !errors.Is(err, raftstore.ErrNotFound) {
			return key, untilApplied, ctx.Err()
		}
	}

	return "", "", nil
}

const untilApplied = "until the manifest is applied again"

// isRewritten reports whether the row has a valid version that no plan has seen.
func (m *managedSet) isRewritten() bool {
	return m.invalid == nil && (m.status.Observed != m.row.Mod || m.status.State == Invalid)
}

// changesReplicas reports whether the row is known to ask for another number than its version of the last plan.
func (c *ownerController) changesReplicas(ctx context.Context, m *managedSet) bool {
	n := len(m.status.Templates)
	if n == 0 {
		return false
	}
	r, unread := readRevision(ctx, c.Store, m.owner, m.status.Templates[n-1].Hash)
	before, invalid := c.decode(m.key, r.Row)
	return unread == nil && invalid == nil && !m.set.omitsReplicas() &&
		(before.Replicas != m.set.Replicas || before.omitsReplicas())
}

// keepScaledReplicas returns a set with the number that an autoscaler has left, until its row is written again. So an
// autoscaler that is deleted removes no pods and no claims. With the until of findOwnAutoscaler a write does not count
// either: without the slip, its replicas would have had no effect, unless they are 0.
func (m *managedSet) keepScaledReplicas(s Set, until string) Set {
	slipped := until != "" && s.Replicas > 0 && m.status.Replicas > 0
	scales := s.effectiveKind() == Deployment || s.Kind == StatefulSet
	if !scales || s.Autoscale != nil || s.Pool != nil || s.omitsReplicas() {
		return s
	}
	if m.isRewritten() && !slipped || len(m.status.Templates) == 0 || s.Replicas == m.status.Replicas {
		return s
	}

	if !slipped {
		until = untilApplied
	}

	s.Replicas = m.status.Replicas
	s.Unread = append(slices.Clip(s.Unread), fmt.Sprintf("spec.replicas: the %d of an autoscaler stay %s",
		s.Replicas, until))
	return s
}

// checkNewTarget refuses to turn an autoscaler from one set to another that would lose claims by it, since the name may
// be a slip. The way back is open.
func checkNewTarget(tx *raftstore.Tx, a autoscaler) error {
	stored, _ := tx.Get(manifestPrefix + a.key) // an error of the store also fails the transaction
	before, invalid := decodeAutoscaler(stored.Value)
	if invalid != nil || before.target == a.target {
		return nil //nolint:nilerr // it is new
	}

	row, err := findTarget(tx.Get, a.target)
	if err != nil {
		return ignoreNotFound(err)
	}

	_, status := readStatusTx(tx, row.Key)
	s, invalid := FromManifest(row.Value)
	if strings.HasPrefix(row.Key, setPrefix) {
		invalid = json.Unmarshal(row.Value, &s)
	}
	if invalid != nil || !s.DeleteClaimsOnScaleDown || status.Replicas <= a.Min || status.Memory.Autoscaler == a.key {
		return nil //nolint:nilerr // no claim is at stake
	}

	return fieldError(autoscalerKind, a.key, "spec.scaleTargetRef", fmt.Sprintf(
		"changes from %s to %s, whose claims it could delete; if that is meant, delete the autoscaler first",
		before.target, a.target))
}

// checkScaledReplicas refuses a rollback that would end keepScaledReplicas and thereby delete claims.
func (t *ownedRows) checkScaledReplicas(ctx context.Context, key string) error {
	row, status, err := t.readRowAndStatus(ctx, key)
	if err != nil || status.Observed != row.Mod || !status.Memory.Evaluated.IsZero() {
		return err
	}

	s, invalid := t.decode(key, row.Value)
	if invalid == nil && s.DeleteClaimsOnScaleDown && !s.omitsReplicas() && s.Replicas < status.Replicas {
		return fieldError(string(s.Kind), key, "spec.replicas", fmt.Sprintf(
			"is %d, and an autoscaler has left %d; apply the number that you want first, or the rollback would delete claims",
			s.Replicas, status.Replicas))
	}

	return nil
}

// judgeAutoscaler returns the status of an autoscaler's row. Its target has the numbers, so only trouble has a Kind.
func judgeAutoscaler(ctx context.Context, store table.Store, row raftstore.KV) (Status, error) {
	s := Status{Created: row.Create, Observed: row.Mod, State: Complete}
	a, invalid := decodeAutoscaler(row.Value)
	if invalid != nil {
		s.Kind = autoscalerKind
		s.State = Invalid
		s.Message = invalid.Error()
		return s, nil //nolint:nilerr // the status has it
	}

	if a.isForeign { // the API server finds the target, and its report tells of any trouble
		return s, nil
	}

	_, err := findLocalTarget(ctx, store, a.target)
	if errors.Is(err, raftstore.ErrNotFound) {
		s.Kind = autoscalerKind
		s.State = Stalled
		s.Message = "its target " + a.target + " does not exist"
		err = nil
	}

	return s, err
}

// reconcileAutoscaler stores the status of an autoscaler while it is in trouble, for those who list all statuses.
func (c *ownerController) reconcileAutoscaler(ctx context.Context, key string) error {
	row, err := c.Store.Get(ctx, c.prefix+key, raftstore.Local())
	if err != nil {
		return c.dropReport(ctx, c.prefix+key, err) // the garbage collector deletes the status
	}

	s, err := judgeAutoscaler(ctx, c.Store, row)
	if err == nil {
		err = c.reportAutoscaler(ctx, row, s)
	}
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
