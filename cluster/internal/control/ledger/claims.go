package ledger

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// listDeleted returns the claims that were deleted while the node had no row, and drops the notes that no longer count.
func (l Ledger) listDeleted(ctx context.Context, cluster string) (map[string]uint64, error) {
	deleted, prefix := map[string]uint64{}, schema.AbandonedKey(l.Node, "")
	for kv, err := range l.Store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err != nil {
			return nil, err
		}
		if !l.IsTrusted && len(deleted) == volume.MaxKeys { // what fits into a reply
			break
		}

		key := kv.Key[len(prefix):]
		row, err := l.claimRows().Get(ctx, key)
		if ignoreUnreadable(err) != nil {
			return nil, err
		}

		// If the claim is on this node, an earlier version has handed the directory out, or the row is still there.
		if row.Value.Status.Node != l.Node && string(kv.Value) == cluster {
			deleted[key] = kv.Mod
		} else if err := l.dropNote(ctx, key); err != nil {
			return nil, err
		}
	}

	return deleted, nil
}

func (l Ledger) dropNote(ctx context.Context, key string) error {
	kv, err := l.Store.Get(ctx, schema.AbandonedKey(l.Node, key))
	if err == nil {
		_, err = l.Store.Delete(ctx, kv.Key)
	}
	return ignoreUnreadable(err)
}

// adoptClaims ties to the node those of the claims that have no node, and makes the rows that are missing. So their
// pods come to their data, and the data can be deleted as any other claim's. With retain, the claims get that
// policy back if the store has lost it.
func (l Ledger) adoptClaims(ctx context.Context, keys []string, retain bool) (warnings []volume.Warning, err error) {
	claims := l.claimRows()
	_, err = l.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		warnings = nil
		isRestored := l.isRowFromBackupTx(tx)
		if !l.IsTrusted && !isRestored {
			return nil
		}

		for _, key := range keys {
			namespace, name, _ := strings.Cut(key, "/")
			if err := (workload.Claim{Namespace: namespace, Name: name}).Validate(); err != nil {
				return err
			}

			row, unread := claims.GetTx(tx, key)
			c, nodes, warning := row.Value, nodesWithDirectory(row.Value.Status), volume.Warning{Claim: key}
			switch {
			case unread != nil && !errors.Is(unread, raftstore.ErrNotFound) || c.Shared || c.Status.Volume != "":
				continue
			case c.Status.Node == "" && l.isRetainedTx(tx, key):
				continue
			case c.Status.Node == "":
				c.Namespace, c.Name = namespace, name
				c.Status = workload.ClaimStatus{Node: l.Node, Provisioned: true, Adopted: true}
				c.Status.ReclaimPolicy = row.Value.Status.ReclaimPolicy
				warning.What = volume.ClaimAdopted
			case c.Status.Deleting && c.Status.Node == l.Node && isRestored:
				// Or the garbage collector would delete it again.
				c.Status.Deleting, c.Owner, c.OwnerCreated = false, "", 0
				warning.What = volume.ClaimKept
			case c.Status.Adopted && !c.Status.Deleting && !slices.Contains(nodes, l.Node):
				c.Status.AlsoOn, warning.What = strings.Join(append(nodes[1:], l.Node), ","), volume.ClaimContested
			}

			// Unless the store has lost track of the directory, its policy is newer than the node's.
			isStale := warning.What != "" || isRestored && slices.Contains(nodes, l.Node)
			if retain && isStale && c.Status.ReclaimPolicy != workload.ReclaimRetain {
				c.Status.ReclaimPolicy = workload.ReclaimRetain
				warning.What = cmp.Or(warning.What, volume.ClaimRetained)
			}
			if warning.What == "" {
				continue
			}

			warnings, err = append(warnings, warning), errors.Join(err, claims.PutTx(tx, key, c))
		}

		return err
	})

	return warnings, err
}

// isRetainedTx reports whether the node's directory of a claim has become a volume.
func (l Ledger) isRetainedTx(tx *raftstore.Tx, claimKey string) bool {
	row, err := l.volumeRows().GetTx(tx, schema.DirectoryVolume(claimKey))
	return err == nil && row.Value.Node == l.Node
}

func nodesWithDirectory(s workload.ClaimStatus) []string {
	return strings.FieldsFunc(s.Node+","+s.AlsoOn, func(r rune) bool { return r == ',' })
}

func (l Ledger) isRival(c workload.Claim) bool {
	return c.Status.AlsoOn != "" && !c.Status.Deleting && slices.Contains(nodesWithDirectory(c.Status), l.Node)
}

func (l Ledger) listRivals(ctx context.Context) ([]string, error) {
	return findRows(ctx, l.Store, schema.Claims, `"alsoOn"`, l.isRival)
}

// WithdrawDirectories takes the node out of all claims that have a directory on several.
func (l Ledger) WithdrawDirectories(ctx context.Context) error {
	keys, err := l.listRivals(ctx)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = ignoreUnreadable(l.withdrawDirectory(ctx, keys[i]))
	}
	return err
}

func (l Ledger) withdrawDirectory(ctx context.Context, key string) error {
	_, err := l.claimRows().Update(ctx, key, func(c *workload.Claim) error {
		rest := slices.DeleteFunc(nodesWithDirectory(c.Status), func(name string) bool { return name == l.Node })
		if l.isRival(*c) && len(rest) > 0 {
			c.Status.Node, c.Status.AlsoOn = rest[0], strings.Join(rest[1:], ",")
		}
		return nil
	})
	return err
}
