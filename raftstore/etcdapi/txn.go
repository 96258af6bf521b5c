package etcdapi

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore"
)

// The store's limits that etcd does not have.
const (
	maxKeyBytes = 4096
	maxTxnParts = 4096
	maxTxnDepth = 8

	minResultLimit = 128 << 20 // bytes
	keyOverhead    = 128       // what a key counts beside its bytes
)

var (
	errKeyTooLong    = status.Errorf(codes.InvalidArgument, "etcdapi: key is longer than %d bytes", maxKeyBytes)
	errNestedTooDeep = status.Errorf(codes.InvalidArgument, "etcdapi: txn is nested more than %d levels deep",
		maxTxnDepth)
	errUnknownCompare = status.Error(codes.InvalidArgument, "etcdapi: compare has an unknown target or result")

	// It has the code of a response that exceeds gRPC's limit, which also comes after the writes.
	errResponseTooLarge = status.Error(codes.ResourceExhausted,
		"etcdapi: the txn was applied, but its response is too large")
)

// txnConverter checks a transaction in etcd's order, so that a request with several faults gets the same error.
type txnConverter struct{ parts int }

// convertTxn leaves to nested transactions what this one does not use of maxOps.
func (c *txnConverter) convertTxn(r *pb.TxnRequest, maxOps, depth int) (_ *raftstore.Txn, err error) {
	used := max(len(r.GetCompare()), len(r.GetSuccess()), len(r.GetFailure()))
	c.parts += len(r.GetCompare()) + len(r.GetSuccess()) + len(r.GetFailure())
	switch {
	case used > maxOps || c.parts > maxTxnParts-guardParts:
		return nil, rpctypes.ErrGRPCTooManyOps
	case depth > maxTxnDepth:
		return nil, errNestedTooDeep
	}

	t := &raftstore.Txn{If: make([]raftstore.Cond, len(r.GetCompare()))}
	for i, compare := range r.GetCompare() {
		t.If[i], err = toCondition(compare)
		if err != nil {
			return nil, err
		}
	}

	t.Then, err = c.convertOps(r.GetSuccess(), maxOps-used, depth)
	if err == nil {
		t.Else, err = c.convertOps(r.GetFailure(), maxOps-used, depth)
	}

	return t, err
}

func (c *txnConverter) convertOps(requests []*pb.RequestOp, maxNestedOps, depth int) (_ []raftstore.Op, err error) {
	ops := make([]raftstore.Op, len(requests))
	for i, request := range requests {
		switch r := request.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			ops[i] = raftstore.Op{
				Kind:  raftstore.GetKey,
				Query: &raftstore.Query{},
				At:    uint64(max(r.RequestRange.Revision, 0)),
			}
			*ops[i].Query, err = toQuery(r.RequestRange)
		case *pb.RequestOp_RequestPut:
			ops[i], err = toPutOp(r.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			ops[i], err = toDeleteOp(r.RequestDeleteRange)
		case *pb.RequestOp_RequestTxn:
			ops[i].Kind = raftstore.Nested
			ops[i].Txn, err = c.convertTxn(r.RequestTxn, maxNestedOps, depth+1)
		default:
			err = rpctypes.ErrGRPCKeyNotFound // etcd's answer to an empty operation
		}

		if err != nil {
			return nil, err
		}
	}

	return ops, nil
}

var comparisons = map[pb.Compare_CompareResult]raftstore.Compare{
	pb.Compare_EQUAL: raftstore.Equal, pb.Compare_NOT_EQUAL: raftstore.NotEqual,
	pb.Compare_LESS: raftstore.Less, pb.Compare_GREATER: raftstore.Greater,
}

// toCondition compares with zero if the operand is not the target's, as etcd does.
func toCondition(c *pb.Compare) (raftstore.Cond, error) {
	if len(c.GetKey()) == 0 {
		return raftstore.Cond{}, rpctypes.ErrGRPCEmptyKey
	}

	is, isKnown := comparisons[c.Result]
	cond := raftstore.Cond{Range: new(toRange(c.Key, c.RangeEnd)), Is: is}
	switch c.Target {
	case pb.Compare_VERSION:
		cond.Field, cond.Number = raftstore.Version, uint64(c.GetVersion())
	case pb.Compare_CREATE:
		cond.Field, cond.Number = raftstore.Create, uint64(c.GetCreateRevision())
	case pb.Compare_MOD:
		cond.Field, cond.Number = raftstore.Mod, uint64(c.GetModRevision())
	case pb.Compare_LEASE:
		cond.Field, cond.Number = raftstore.OfLease, uint64(c.GetLease())
	case pb.Compare_VALUE:
		cond.Field, cond.Bytes = raftstore.Value, c.GetValue()
	default:
		isKnown = false
	}

	if !isKnown {
		return cond, errUnknownCompare
	}

	return cond, nil
}

func toPutOp(r *pb.PutRequest) (op raftstore.Op, err error) {
	switch {
	case len(r.Key) == 0:
		return op, rpctypes.ErrGRPCEmptyKey
	case r.IgnoreValue && len(r.Value) > 0:
		return op, rpctypes.ErrGRPCValueProvided
	case r.IgnoreLease && r.Lease != 0:
		return op, rpctypes.ErrGRPCLeaseProvided
	case len(r.Key) > maxKeyBytes:
		return op, errKeyTooLong
	case string(r.Key) >= reservedFrom:
		return op, errReservedKey
	}

	return raftstore.Op{
		Kind: raftstore.PutKey, Key: string(r.Key), Value: r.Value, Lease: raftstore.LeaseID(r.Lease),
		Prev: r.PrevKv, Keep: r.IgnoreValue, KeepLease: r.IgnoreLease,
	}, nil
}

func toDeleteOp(r *pb.DeleteRangeRequest) (raftstore.Op, error) {
	if len(r.Key) == 0 {
		return raftstore.Op{}, rpctypes.ErrGRPCEmptyKey
	}
	return raftstore.Op{Kind: raftstore.DeleteKey, Range: new(toRange(r.Key, r.RangeEnd)), Prev: r.PrevKv}, nil
}

func toPutResponse(header *pb.ResponseHeader, result *raftstore.OpResult) *pb.PutResponse {
	response := &pb.PutResponse{Header: header}
	if len(result.KVs) > 0 {
		response.PrevKv = toKeyValue(&result.KVs[0])
	}
	return response
}

func toDeleteResponse(header *pb.ResponseHeader, result *raftstore.OpResult) *pb.DeleteRangeResponse {
	response := &pb.DeleteRangeResponse{Header: header, Deleted: int64(result.Count)}
	for i := range result.KVs {
		response.PrevKvs = append(response.PrevKvs, toKeyValue(&result.KVs[i]))
	}
	return response
}

// txnResponder gives each operation's response the revision before the transaction, until one has written something.
type txnResponder struct{ before, current raftstore.Revision }

func newTxnResponder(r *pb.TxnRequest, result *raftstore.TxnResult) *txnResponder {
	before := result.Revision
	if hasWritten(r, result) {
		before--
	}
	return &txnResponder{before, before}
}

func chosenBranch(r *pb.TxnRequest, result *raftstore.TxnResult) []*pb.RequestOp {
	if result.Succeeded {
		return r.GetSuccess()
	}
	return r.GetFailure()
}

func isWrite(op *pb.RequestOp, result *raftstore.OpResult) bool {
	return op.GetRequestPut() != nil || op.GetRequestDeleteRange() != nil && result.Count > 0
}

func hasWritten(r *pb.TxnRequest, result *raftstore.TxnResult) bool {
	for i, op := range chosenBranch(r, result) {
		if own := &result.Results[i]; isWrite(op, own) || own.Txn != nil && hasWritten(op.GetRequestTxn(), own.Txn) {
			return true
		}
	}
	return false
}

func (t *txnResponder) toTxnResponse(r *pb.TxnRequest, result *raftstore.TxnResult) *pb.TxnResponse {
	response := &pb.TxnResponse{Header: &pb.ResponseHeader{}, Succeeded: result.Succeeded}
	for i, op := range chosenBranch(r, result) {
		own, out := &result.Results[i], &pb.ResponseOp{}
		if isWrite(op, own) {
			t.current = t.before + 1
		}

		header := &pb.ResponseHeader{Revision: int64(t.current)}
		switch r := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			out.Response = &pb.ResponseOp_ResponseRange{
				ResponseRange: toRangeResponse(r.RequestRange, header, own.KVs, own.Count, own.More),
			}
		case *pb.RequestOp_RequestPut:
			out.Response = &pb.ResponseOp_ResponsePut{ResponsePut: toPutResponse(header, own)}
		case *pb.RequestOp_RequestDeleteRange:
			out.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: toDeleteResponse(header, own)}
		case *pb.RequestOp_RequestTxn:
			out.Response = &pb.ResponseOp_ResponseTxn{ResponseTxn: t.toTxnResponse(r.RequestTxn, own.Txn)}
		}

		response.Responses = append(response.Responses, out)
	}

	return response
}
