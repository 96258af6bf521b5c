package etcdapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/clusterparts/clusterparts/raftstore"
)

// isSerializable reports whether a transaction has ranges and nothing else, and none of them asks for the newest state.
func isSerializable(r *pb.TxnRequest) bool {
	needsLeader := func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() }
	return len(r.Success)+len(r.Failure) > 0 && !slices.ContainsFunc(r.Success, needsLeader) && !slices.ContainsFunc(r.Failure, needsLeader)
}

// runLocalTxn answers a serializable transaction from one revision of the local replica.
func (s kvService) runLocalTxn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error) {
	if err := s.awaitJoined(ctx); err != nil {
		return raftstore.TxnResult{}, err
	}
	for {
		now := s.store.Revision()
		if _, err := s.authorizeTxn(ctx, &t); err != nil {
			return raftstore.TxnResult{}, err
		}
		result, err := s.readAtRevision(ctx, &t, now)
		if compacted, ok := errors.AsType[*raftstore.CompactedError](err); !ok || compacted.Oldest <= now {
			return result, err
		}
	}
}

func (s kvService) readAtRevision(ctx context.Context, t *raftstore.Txn, now raftstore.Revision) (result raftstore.TxnResult, err error) {
	result.Revision, result.Succeeded = now, true
	for i := 0; i < len(t.If) && result.Succeeded; i++ {
		if result.Succeeded, err = s.holdsAtRevision(ctx, &t.If[i], now); err != nil {
			return result, err
		}
	}
	ops := t.Then
	if !result.Succeeded {
		ops = t.Else
	}
	for _, op := range ops {
		if op.At > now {
			return result, raftstore.ErrFuture
		}
		page, err := s.store.Query(ctx, *op.Query, raftstore.AtRevision(cmp.Or(op.At, now)))
		if err != nil {
			return result, err
		}
		result.Results = append(result.Results, raftstore.OpResult{KVs: page.KVs, Count: page.Count, More: page.More})
	}
	return result, nil
}

// holdsAtRevision decides as the store does: for every key of the range, or else for one absent key.
func (s kvService) holdsAtRevision(ctx context.Context, c *raftstore.Cond, at raftstore.Revision) (bool, error) {
	keys, isEmpty := *c.Range, true
	keys.KeysOnly = c.Field != raftstore.Value
	for kv, err := range s.store.Range(ctx, keys, raftstore.AtRevision(at)) {
		if isEmpty = false; err != nil || !matchesKey(c, &kv) {
			return false, err
		}
	}
	return !isEmpty || c.Field != raftstore.Value && matchesKey(c, &raftstore.KV{}), nil
}

func matchesKey(c *raftstore.Cond, kv *raftstore.KV) bool {
	order := bytes.Compare(kv.Value, c.Bytes)
	if c.Field != raftstore.Value {
		numbers := [...]uint64{raftstore.Mod: kv.Mod, raftstore.Create: kv.Create, raftstore.Version: kv.Version, raftstore.OfLease: uint64(kv.Lease)}
		order = cmp.Compare(int64(numbers[c.Field]), int64(c.Number))
	}
	return [...]bool{raftstore.Equal: order == 0, raftstore.NotEqual: order != 0, raftstore.Less: order < 0, raftstore.Greater: order > 0}[c.Is]
}
