package etcdapi

import (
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
	return len(r.Success)+len(r.Failure) > 0 && !slices.ContainsFunc(r.Success, needsLeader) &&
		!slices.ContainsFunc(r.Failure, needsLeader)
}

// runLocalTxn answers a serializable transaction from one revision of the local replica.
func (s kvService) runLocalTxn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error) {
	if err := s.store.WaitRevision(ctx, 0); err != nil {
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

func (s kvService) readAtRevision(
	ctx context.Context, t *raftstore.Txn, now raftstore.Revision,
) (result raftstore.TxnResult, err error) {
	result.Revision = now
	result.Succeeded, err = s.store.Holds(ctx, t.If, raftstore.AtRevision(now))
	if err != nil {
		return result, err
	}

	ops := t.Then
	if !result.Succeeded {
		ops = t.Else
	}

	var total, largest int64
	for _, op := range ops {
		if op.At > now {
			return result, raftstore.ErrFuture
		}
		page, err := s.store.Query(ctx, *op.Query, raftstore.AtRevision(cmp.Or(op.At, now)))
		if err != nil {
			return result, err
		}

		// The limit is that of a transaction in the log.
		size := resultSize(page.KVs)
		total, largest = total+size, max(largest, size)
		if total-largest > minResultLimit && total-largest > s.store.Stats().Size {
			return raftstore.TxnResult{}, raftstore.ErrResultTooLarge
		}

		result.Results = append(result.Results, raftstore.OpResult{KVs: page.KVs, Count: page.Count, More: page.More})
	}

	return result, nil
}

func resultSize(kvs []raftstore.KV) (size int64) {
	for i := range kvs {
		size += int64(keyOverhead + len(kvs[i].Key) + len(kvs[i].Value))
	}
	return size
}
