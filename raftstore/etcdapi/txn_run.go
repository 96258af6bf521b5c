package etcdapi

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// runTxn applies t only if users and roles are, at its place in the log, those that it was checked against.
func (s kvService) runTxn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error) {
	for {
		p, err := s.authorizeTxn(ctx, &t)
		if err != nil {
			return raftstore.TxnResult{}, err
		}

		unchanged := []raftstore.Cond{{Key: accountsKey, Field: raftstore.Mod, Number: p.revision}}
		if len(t.If)+len(t.Else) == 0 {
			result, err := s.store.Txn(ctx, raftstore.Txn{If: unchanged, Then: t.Then})
			if err != nil || result.Succeeded {
				return result, err
			}
			continue
		}

		// Nesting t under the condition would cost it a level. A read of the future fails the whole transaction
		// instead.
		guard := []raftstore.Op{{Kind: raftstore.Nested, Txn: &raftstore.Txn{
			If: unchanged, Else: []raftstore.Op{{Kind: raftstore.GetKey, Key: accountsKey, At: math.MaxInt64}},
		}}}

		result, err := s.store.Txn(ctx, raftstore.Txn{
			If:   t.If,
			Then: slices.Concat(guard, t.Then),
			Else: slices.Concat(guard, t.Else),
		})
		if err == nil {
			result.Results = result.Results[1:]
		}

		if !errors.Is(err, raftstore.ErrFuture) {
			return result, err
		}

		if now, policyErr := s.localPolicy(); policyErr != nil || now.revision == p.revision {
			return result, err
		}
	}
}

// guardParts is what runTxn adds to a transaction's conditions and operations.
const guardParts = 6

// spareReplacedKeys lets a deletion without an end be followed by puts into its range, which etcd accepts. The store
// writes a key once in a revision, so the deletion becomes a nested transaction that reads the range and deletes what
// lies between those keys. It returns what turns the result into that of the transaction as it was.
func spareReplacedKeys(t *raftstore.Txn) (restore func(*raftstore.TxnResult)) {
	then, otherwise := spareInBranch(t.Then), spareInBranch(t.Else)
	return func(result *raftstore.TxnResult) {
		if !result.Succeeded {
			then = otherwise
		}
		for _, i := range then {
			result.Results[i] = result.Results[i].Txn.Results[0]
		}
	}
}

// spareInBranch returns the positions of the deletions that it has replaced.
func spareInBranch(ops []raftstore.Op) (replaced []int) {
	for i, deletion := range ops {
		if deletion.Kind != raftstore.DeleteKey || deletion.Range.To != reservedFrom {
			continue
		}

		var spared []string
		for j := i + 1; j < len(ops) && ops[j].Kind == raftstore.PutKey; j++ {
			if put := &ops[j]; put.Key >= deletion.Range.From && !put.Keep && !put.KeepLease {
				spared, put.Prev = append(spared, put.Key), false
			}
		}

		if spared == nil {
			continue
		}

		slices.Sort(spared)
		from := deletion.Range.From
		parts := []raftstore.Op{
			{Kind: raftstore.GetKey, Query: &raftstore.Query{Range: *deletion.Range, CountOnly: !deletion.Prev}},
		}
		for _, key := range append(spared, reservedFrom) {
			if from < key {
				parts = append(parts, raftstore.Op{
					Kind:  raftstore.DeleteKey,
					Range: &raftstore.Range{From: from, To: key},
				})
			}
			from = key + "\x00"
		}

		ops[i], replaced = raftstore.Op{Kind: raftstore.Nested, Txn: &raftstore.Txn{Then: parts}}, append(replaced, i)
	}

	return replaced
}
