package workload

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

const digits = "0123456789"

// applyClaimRetention makes a StatefulSet the owner of its existing claims, or ends that, when DeleteClaimsWithSet has changed.
func (c *ownerController) applyClaimRetention(ctx context.Context, m *managedSet) error {
	owns := m.set.DeleteClaimsWithSet
	if m.set.Kind != StatefulSet || m.ownsClaims != nil && *m.ownsClaims == owns {
		return nil
	}
	from, to, find := dependent{m.owner, m.row.Create}, dependent{}, c.findOwnedClaims
	if owns {
		from, to, find = to, from, c.findClaimsByName
	}
	keys, err := find(ctx, m)
	if err != nil {
		return err
	}
	changeOwner := func(claim *Claim) error { //nolint:unparam // the form that UpdateTx takes
		if claim.asDependent() == from {
			claim.Owner, claim.OwnerCreated = to.owner, to.created
		}
		return nil
	}
	m.ownsClaims = nil
	for batch := range slices.Chunk(keys, maxPodsPerWrite) {
		_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
			for _, key := range batch {
				err = errors.Join(err, ignoreNotFound(c.Claims.raw.UpdateTx(tx, key, changeOwner)))
			}
			return err
		}, c.Fenced())
		if err != nil {
			return err
		}
	}
	m.ownsClaims = &owns
	return nil
}

// findOwnedClaims includes those of templates that the set no longer has.
func (c *ownerController) findOwnedClaims(ctx context.Context, m *managedSet) (keys []string, err error) {
	if err := c.claims.WaitRevision(ctx, c.Store.Revision()); err != nil {
		return nil, err
	}
	infix := "-" + path.Base(m.key) + "-"
	for _, row := range c.claims.By(ByOwner, m.owner) {
		if strings.HasSuffix(strings.TrimRight(row.Key, digits), infix) {
			keys = append(keys, row.Key)
		}
	}
	return keys, nil
}

// findClaimsByName finds them whoever owns them.
func (c *ownerController) findClaimsByName(ctx context.Context, m *managedSet) (keys []string, err error) {
	namespace, name := path.Split(splitSetKey(m.key))
	for _, template := range m.set.Claims {
		prefix := namespace + template.Name + "-" + name + "-"
		for kv, err := range c.Store.Range(ctx, raftstore.Range{Prefix: claimPrefix + prefix, KeysOnly: true}, raftstore.Local()) {
			if err != nil {
				return nil, err
			}
			if key := kv.Key[len(claimPrefix):]; strings.TrimRight(key, digits) == prefix {
				keys = append(keys, key)
			}
		}
	}
	return keys, nil
}
