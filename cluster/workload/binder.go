package workload

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"golang.org/x/sync/errgroup"
)

// binder binds the claims that do not wait for a pod, releases the volumes of deleted claims, and ends attachments that
// no pod needs. It also places the pods that have waited for an external provisioner. Its caches only tell it where to
// look: each decision is made again in its transaction.
type binder struct {
	*Env
	claims  *table.Cache[Claim]
	volumes *table.Cache[PersistentVolume]
	classes *table.Cache[StorageClass]

	drivers   driverCensus
	rejoining schema.Rejoining
	stranded  strandedVolumes
}

const (
	everyRow = "*" // a key that no row has
	byClaim  = "claim"
)

func bindClaims(ctx context.Context, env *Env) (err error) {
	var closers []func() error
	defer func() {
		for _, closeCache := range closers {
			_ = closeCache() // it never fails
		}
	}()

	ofClaim := table.Index[PersistentVolume]{
		Name: byClaim,
		Keys: func(v PersistentVolume) []string { return listUnlessEmpty(cmp.Or(v.Status.Claim, v.Claim)) },
	}
	b := &binder{Env: env, claims: cachesOf(env).claims}
	b.volumes = openCacheUnlessFailed(ctx, table.New(env.Store, volumePrefix, ofClaim), &closers, &err)
	b.classes = openCacheUnlessFailed(ctx, env.StorageClasses, &closers, &err)
	if err != nil {
		return err
	}

	config := func(also ...func(context.Context, func(string)) error) table.ReconcileConfig {
		return table.ReconcileConfig{
			Held:       env.Held,
			Workers:    4,
			MaxBackoff: 5 * time.Second,
			Logger:     env.Logger,
			Also:       also,
		}
	}

	// The volumes of a claim are looked at with it, so that one watch of the pods serves both.
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return table.Reconcile(ctx, b.claims, b.reconcileClaim, config(
			table.Mapped(env.PodCache.Watch, func(_ string, p *Pod) []string { return claimKeysOf(p) }),
			table.Mapped(b.classes.Watch, func(string, StorageClass) []string {
				return []string{everyRow, everyNominee}
			}),
			table.Mapped(env.Nodes, func(string, scheduler.Node) []string { return []string{everyNominee} }),
			table.Mapped(b.volumes.Watch, func(_ string, v PersistentVolume) []string {
				if v.Status.Phase == VolumeBound && v.Claim != "" { // as those that are provisioned
					return nil
				}
				return []string{everyRow}
			})))
	})

	g.Go(func() error {
		return table.Reconcile(ctx, b.volumes, b.reconcileVolume, config(
			func(ctx context.Context, due func(string)) error {
				return b.drivers.follow(ctx, env.Nodes, func() { due(everyRow) })
			},
			table.Mapped(b.classes.Watch, func(string, StorageClass) []string { return []string{everyRow} }),
			b.stranded.remind,
			b.watchLocalPathRoles))
	})

	return g.Wait()
}

// byNamedClaim is an index of the pods' cache. It has the pods by the key of each of their claims.
const byNamedClaim = "namedClaim"

func (e *Env) podsNaming(claim string) []table.Row[*Pod] { return e.PodCache.By(byNamedClaim, claim) }

func claimKeysOf(p *Pod) (keys []string) {
	for _, name := range p.Claims {
		keys = append(keys, p.Namespace+"/"+name)
	}
	return keys
}

func valuesOf[T any](c *table.Cache[T]) (all []T) {
	for _, row := range c.All() {
		all = append(all, row.Value)
	}
	return all
}

func (b *binder) reconcileClaim(ctx context.Context, key string) (again time.Duration, err error) {
	switch key {
	case everyRow:
		err = b.noteRetention(ctx, b.claims.All()...)
		again, failed := b.bind(ctx, b.claims.All()...)
		return again, errors.Join(err, failed)
	case everyNominee:
		err = b.dropVainSelections(ctx, b.claims.All()...)
	default:
		again, err = b.tendClaim(ctx, key)
	}

	after, failed := b.settleNominees(ctx, key)
	return max(again, after), errors.Join(err, failed)
}

func (b *binder) tendClaim(ctx context.Context, key string) (_ time.Duration, err error) {
	for _, row := range b.volumes.By(byClaim, key) {
		err = errors.Join(err, b.tendVolume(ctx, row))
	}

	if again, failed := b.tendEphemeralClaim(ctx, key); failed != nil || again > 0 {
		return again, errors.Join(err, failed)
	}

	row, exists := b.claims.Get(key)
	switch s := row.Value.Status; {
	case !exists:
		return 0, errors.Join(err, b.replaceClaimlessPods(ctx, key))
	case s.Deleting && s.Volume != "":
		return 0, errors.Join(err, b.finishDeletion(ctx, row))
	}

	err = errors.Join(err, b.noteRetention(ctx, row))

	// A claim that was exported from another cluster names a node of that one.
	err = errors.Join(err, b.dropVainSelections(ctx, row))

	after, failed := b.bind(ctx, row)
	return after, errors.Join(err, failed)
}

func (b *binder) bind(ctx context.Context, rows ...table.Row[Claim]) (again time.Duration, err error) {
	rows = slices.DeleteFunc(rows, func(row table.Row[Claim]) bool { return !row.Value.isUnbound() })
	if len(rows) == 0 {
		return 0, nil
	}

	if node, err := b.rejoining.AwaitedNode(ctx, b.Store); err != nil || node != "" { // it may bring the claim's volume
		return time.Second, err
	}

	classes, volumes := valuesOf(b.classes), valuesOf(b.volumes)
	for _, row := range rows {
		plan := planBinding(row.Value, classes, volumes, nil)
		plan.promised = plan.promised || len(b.PodCache.By(byAwaitedClaim, row.Key)) > 0

		mayBind := plan.volume != "" || plan.provision || plan.lacksOnlyNode() || plan.followsSelection()
		if !mayBind && plan.waitingStatus() == row.Value.Status {
			continue
		}

		if plan.lacksOnlyNode() { // a pod may have been written with the claim
			if failed := b.PodCache.WaitRevision(ctx, row.Revision); failed != nil {
				return 0, errors.Join(err, failed)
			}
		}

		_, failed := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return ignoreNotFound(b.Claims.raw.UpdateTx(tx, row.Key, func(c *Claim) error {
				if !c.isUnbound() {
					return nil
				}
				return b.bindWithoutPodTx(tx, c, plan)
			}))
		}, b.Fenced())

		err = errors.Join(err, failed)
	}

	return 0, err
}

// bindWithoutPodTx lets a built-in driver make its volume on the claim's selected node, or if there is no choice of
// nodes and the claim has no pod. Otherwise that waits for the scheduler: a pod that does not fit the only node may be
// waiting for a second one.
func (b *binder) bindWithoutPodTx(tx *raftstore.Tx, c *Claim, plan binding) error {
	if plan.followsSelection() && c.Selector == "" && !isSelectionVainTx(tx, *c) {
		return b.PersistentVolumes.bindTx(tx, c, c.Status.SelectedNode, plan.promised)
	}

	node := ""
	if plan.lacksOnlyNode() {
		node = findSoleNodeTx(tx)
	}

	if node != "" && (!reachesNodeTx(tx, node)(plan.class.Nodes) || hasUnfinished(b.podsNaming(c.Key()))) {
		node = ""
	}

	return b.PersistentVolumes.bindTx(tx, c, node, plan.promised)
}

func hasUnfinished(pods []table.Row[*Pod]) bool {
	return slices.ContainsFunc(pods, func(row table.Row[*Pod]) bool { return !row.Value.Finished() })
}

func isUsedBy(claim string, pods []table.Row[*Pod]) bool {
	return slices.ContainsFunc(pods, func(row table.Row[*Pod]) bool {
		return row.Value.Status.Node != "" && !row.Value.Finished() && slices.Contains(claimKeysOf(row.Value), claim)
	})
}

// finishDeletion relies on Pods.Bind, which gives no further pod a claim that is being deleted.
func (b *binder) finishDeletion(ctx context.Context, claim table.Row[Claim]) error {
	if err := b.PodCache.WaitRevision(ctx, claim.Revision); err != nil || isUsedBy(claim.Key, b.podsNaming(claim.Key)) {
		return err
	}

	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, err := tx.Get(claimPrefix + claim.Key)
		if err != nil || kv.Mod != claim.Revision { // it comes up again
			return ignoreNotFound(err)
		}

		err = volumeRows(b.PersistentVolumes).UpdateTx(tx, claim.Value.Status.Volume, func(v *PersistentVolume) error {
			if v.Status.Phase == VolumeBound && v.Status.Claim == claim.Key {
				v.release()
				v.Status.ReleasedAt, v.Status.ClaimCreated = tx.Revision(), kv.Create
			}
			return nil
		})

		return errors.Join(ignoreNotFound(err), b.Claims.removeRowTx(tx, claim.Key))
	}, b.Fenced())

	return err
}

func (b *binder) reconcileVolume(ctx context.Context, name string) (_ time.Duration, err error) {
	if name == everyRow {
		err = b.noteProvidersOfClasses(ctx)
		for _, row := range b.volumes.All() {
			err = errors.Join(err, b.tendVolume(ctx, row))
		}
	} else if row, exists := b.volumes.Get(name); exists {
		err = b.tendVolume(ctx, row)
	} else {
		b.stranded.forget(name)
	}

	return 0, err
}

func (b *binder) tendVolume(ctx context.Context, row table.Row[PersistentVolume]) error {
	if err := b.PodCache.WaitRevision(ctx, row.Revision); err != nil {
		return err
	}
	if err := b.claims.WaitRevision(ctx, row.Revision); err != nil {
		return err
	}

	s := row.Value.Status
	var idle []string // nodes
	for _, a := range s.Attachments {
		// Once the claim is gone, the pods that name it mean a later one.
		if !a.Detaching && (s.Phase != VolumeBound || !isUsedBy(s.Claim, b.PodCache.By(ByNode, a.Node))) {
			idle = append(idle, a.Node)
		}
	}

	if len(idle) == 0 {
		b.stranded.forget(row.Key)
	}

	claim, _ := b.claims.Get(s.Claim)
	isSettled := s.Phase == VolumeAvailable && row.Value.ClaimUID == "" ||
		s.Phase == VolumeReleased && !s.Removed ||
		s.Phase == VolumeBound && claim.Value.Status.Volume == row.Key
	if len(idle) == 0 && isSettled && b.providerOfVolume(row.Value) == s.Provider && !row.Value.isAbandonedPlan() {
		return nil
	}

	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
		now, err := volumeRows(b.PersistentVolumes).GetTx(tx, row.Key)
		if err != nil || now.Revision != row.Revision { // it comes up again
			return ignoreNotFound(err)
		}
		return b.tendVolumeTx(tx, now.Value, idle)
	}, b.Fenced())

	return err
}

func (b *binder) tendVolumeTx(tx *raftstore.Tx, v PersistentVolume, idle []string) error {
	s, provider := &v.Status, b.providerOfVolume(v)
	changed := provider != s.Provider
	s.Provider = provider
	if v.isAbandonedPlan() {
		return b.dropPlanTx(tx, v)
	}

	if isMadeInVainTx(tx, v) {
		s.Claim, s.ReleasedAt, changed = v.Claim, tx.Revision(), true
		v.release()
	}

	claim, unread := b.Claims.raw.GetTx(tx, s.Claim)
	if s.Phase == VolumeBound && ignoreNotFound(unread) == nil && claim.Value.Status.Volume != v.Name {
		s.Phase, changed = VolumeReleased, true // nobody has asked for its data to go
		s.ReleasedAt = tx.Revision()
		v.DeleteWithClaim = v.DeleteWithClaim && !v.IsExternal() // or its provisioner would delete it now
	}

	for _, name := range idle {
		a := s.Attachment(name)
		if b.mayDetachTx(tx, &v, a) {
			a.Detaching, changed = true, true
		}
	}

	s.Attachments = slices.DeleteFunc(s.Attachments, func(a VolumeAttachment) bool {
		return a.Detaching && a.NodeID == ""
	})

	isAbandoned := false
	if s.Phase == VolumeDeleting && v.Node != "" && (v.Handle != "" || !v.IsCSI()) {
		_, exists := readNodeTx(tx, v.Node)
		isAbandoned = !exists
	}

	switch {
	case isAbandoned || s.Phase == VolumeReleased && s.Removed && len(s.Attachments) == 0:
		return b.PersistentVolumes.removeRowTx(tx, v.Name)
	case changed:
		return volumeRows(b.PersistentVolumes).PutTx(tx, v.Name, v)
	}

	return nil
}
