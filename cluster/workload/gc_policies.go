package workload

import (
	"context"
	"encoding/json"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// newPolicyOwners returns the network policies or the cluster policies, each reduced to its owner.
func newPolicyOwners(store *raftstore.Store, prefix string) *table.Table[string] {
	t := table.New(store, prefix, table.Index[string]{Name: ByOwner, Keys: listUnlessEmpty})
	t.Codec.Decode = func(data []byte, owner *string) error {
		var row struct {
			Metadata struct{ Annotations map[string]string }
		}
		err := json.Unmarshal(data, &row)
		*owner = row.Metadata.Annotations[clusterparts.AnnotationOwner]
		return err
	}

	return t
}

func policyAsDependent(owner string) dependent { return dependent{owner: owner, followsOwner: true} }

func (gc *garbageCollector) deleteOrphanedPolicies(
	ctx context.Context, prefix string, rows []table.Row[string], orphaned func(dependent) bool,
) error {
	return deleteOrphans(ctx, gc.Env, prefix, rows, policyAsDependent, orphaned,
		func(tx *raftstore.Tx, key string) error {
			tx.Delete(prefix + key)
			tx.Delete(schema.ObjectKey(prefix + key))
			return nil
		})
}
