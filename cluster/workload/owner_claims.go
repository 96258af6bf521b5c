package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

const digits = "0123456789"

// applyClaimRetention makes a StatefulSet the owner of its existing claims, or ends that, when DeleteClaimsWithSet has
// changed.
func (c *ownerController) applyClaimRetention(ctx context.Context, m *managedSet) error {
	owns := m.ownsClaims()
	if m.set.Kind != StatefulSet || m.claimsAt == m.row.Mod {
		return nil
	}

	from := ownedBy(m.owner, m.row.Create)
	to := dependent{}
	find := c.findOwnedClaims
	if owns {
		from, to = to, from
		find = c.findClaimsByName
	}

	keys, err := find(ctx, m)
	if err != nil {
		return err
	}

	if err := c.changeOwnerOfClaims(ctx, m, keys, from, to); err != nil {
		return err
	}

	m.claimsAt = m.row.Mod
	return nil
}

func (m *managedSet) ownsClaims() bool {
	return m.set.DeleteClaimsWithSet && m.status.Retirement != ReleasePods
}

// noteAdmittedClaims comes before the planner gets a new version of a pod. Admission creates claims without an owner,
// also for a pod that it then refuses.
func (m *managedSet) noteAdmittedClaims(p *Pod) {
	if p.AwaitsAdmission() && !p.isRefused() {
		return
	}

	// A pod that the planner has not seen waiting may have been admitted before that.
	if before := m.planner.pods.byName[p.Name]; before == nil || before.AwaitsAdmission() {
		m.noteUnownedClaims(p)
	}
}

// noteUnownedClaims is for a pod that is new to the set. A set without admission has found its claims by their names.
func (m *managedSet) noteUnownedClaims(p *Pod) {
	if !m.ownsClaims() || !m.set.AdmitPods {
		return
	}

	for _, template := range m.set.Claims {
		m.unowned = append(m.unowned, p.Namespace+"/"+template.Name+"-"+p.Name)
	}
}

func (c *ownerController) ownAdmittedClaims(ctx context.Context, m *managedSet) error {
	if m.ownsClaims() {
		if err := c.changeOwnerOfClaims(ctx, m, m.unowned, dependent{}, ownedBy(m.owner, m.row.Create)); err != nil {
			return err
		}
	}

	m.unowned = nil
	return nil
}

// changeOwnerOfClaims leaves the claims alone that have another owner than from, and takes none from another
// controller.
func (c *ownerController) changeOwnerOfClaims(
	ctx context.Context, m *managedSet, keys []string, from, to dependent,
) error {
	changeOwner := func(claim *Claim) error { //nolint:unparam // the form that UpdateTx takes
		if claim.asDependent() == from {
			claim.Owner, claim.OwnerCreated = to.owner, to.created
		}
		return nil
	}

	for batch := range slices.Chunk(keys, maxPodsPerWrite) {
		_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
			if kv, err := tx.Get(m.owner); err != nil || kv.Mod != m.row.Mod { // a Put may have disowned them
				return errOutdated
			}
			for _, key := range batch {
				if to.owner != "" && readHoldersTx(tx, key).hasControllerBesides(to.ownerUID()) {
					continue
				}
				err = errors.Join(err, ignoreNotFound(c.Claims.raw.UpdateTx(tx, key, changeOwner)))
			}
			return err
		}, c.Fenced())

		if err != nil {
			return err
		}
	}

	return nil
}

// findOwnedClaims includes those of templates that the set no longer has.
func (c *ownerController) findOwnedClaims(ctx context.Context, m *managedSet) (keys []string, err error) {
	if err := c.claims.WaitRevision(ctx, c.Store.Revision()); err != nil {
		return nil, err
	}
	for _, row := range c.claims.By(ByOwner, m.owner) {
		if isClaimOfSet(row.Key, m.key) {
			keys = append(keys, row.Key)
		}
	}
	return keys, nil
}

// isClaimOfSet reports whether a claim is named like those that the set of a row makes.
func isClaimOfSet(claimKey, rowKey string) bool {
	return strings.HasSuffix(strings.TrimRight(claimKey, digits), "-"+path.Base(rowKey)+"-")
}

// findClaimsByName finds those that have no owner. It finds none if another set's pod uses one: that set has the same
// name in another table, and the claims are its own.
func (c *ownerController) findClaimsByName(ctx context.Context, m *managedSet) (keys []string, err error) {
	namespace, name := path.Split(splitSetKey(m.key))
	for _, template := range m.set.Claims {
		prefix := namespace + template.Name + "-" + name + "-"
		for kv, err := range c.Store.Range(ctx, raftstore.Range{Prefix: claimPrefix + prefix}, raftstore.Local()) {
			if err != nil {
				return nil, err
			}
			var claim Claim
			key := kv.Key[len(claimPrefix):]
			isOfTemplate := strings.TrimRight(key, digits) == prefix
			isOfSet := isOfTemplate && c.mayOwnClaimsOf(m, namespace+name+"-"+key[len(prefix):])
			if isOfSet && json.Unmarshal(kv.Value, &claim) == nil && claim.Owner == "" {
				keys = append(keys, key)
			}
		}
	}

	slices.Sort(keys)
	for _, key := range keys {
		for _, row := range c.podsNaming(key) {
			if p := row.Value; p.Origin.Kind == StatefulSet && p.Owner != m.owner {
				return nil, nil
			}
		}
	}

	return keys, nil
}

// mayOwnClaimsOf keeps a set that behaves as in Kubernetes from the claims of a pod that it does not have. Those may be
// from a backup, or kept from an earlier set. If the pod comes later, noteUnownedClaims finds its claims.
func (c *ownerController) mayOwnClaimsOf(m *managedSet, podKey string) bool {
	row, exists := c.PodCache.Get(podKey)
	return !m.set.AdmitPods || exists && m.ownsPod(row.Value)
}

// disownClaimsTx takes a StatefulSet off its claims as their owner, as far as one transaction allows, and reports
// whether that was all of them.
func disownClaimsTx(tx *raftstore.Tx, prefix, key string) (all bool, err error) {
	// the transaction has the store
	claims := schema.Unchecked[Claim](nil, claimPrefix)
	done := 0
	for kv := range tx.Range(raftstore.Range{Prefix: claimPrefix + path.Dir(splitSetKey(key)) + "/"}) {
		var c Claim
		if !isClaimOfSet(kv.Key, key) || json.Unmarshal(kv.Value, &c) != nil {
			continue
		}
		if c.Owner != prefix+key || c.OwnerCreated == 0 {
			continue
		}

		done++
		if done > maxPodsPerWrite {
			return false, nil
		}

		disown := func(c *Claim) error { c.Owner, c.OwnerCreated = "", 0; return nil }
		if err := claims.UpdateTx(tx, kv.Key[len(claimPrefix):], disown); err != nil {
			return false, err
		}
	}

	return true, nil
}

// admitDeletion sees to it that a StatefulSet which is to leave its claims does, also if its controller is behind.
func admitDeletion(tx *raftstore.Tx, prefix, key string, s *Set) error {
	if s == nil || s.Kind != StatefulSet || s.DeleteClaimsWithSet {
		return nil
	}

	if row, status := readStatusTx(tx, prefix+key); status.Observed == row.Mod {
		return nil
	}

	all, err := disownClaimsTx(tx, prefix, key)
	if err == nil && !all {
		err = fmt.Errorf("workload: %s still owns claims that it is to leave; try again in a moment: %w",
			key, raftstore.ErrConflict)
	}

	return err
}

// checkNewOwner refuses to give a row with data to an owner that does not exist, since a slip in the key would delete
// the data.
func (v *validator) checkNewOwner(tx *raftstore.Tx, before, d dependent) {
	if d != before && d.owner != "" && d.isOrphaned(tx.Get(d.owner)) {
		v.Addf("owner", "is %q, which does not exist; that would delete the data", d.owner)
	}
}
