package conformance

import (
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// requests makes random requests, of which some are invalid. It avoids only the differences that etcdapi's doc.go
// lists.
type requests struct {
	*rand.Rand
	now int64 // the store's revision
}

func oneOf[T any](r *requests, values ...T) T { return values[r.IntN(len(values))] }

func (r *requests) oneIn(n int) bool { return r.IntN(n) == 0 }

func (r *requests) key() []byte {
	if r.oneIn(200) {
		return nil
	}
	return []byte(oneOf(r, "\x00", "a", "a/1", "a/2", "a/3", "a0", "b", "b\x00", "c", "d", "e", "f", "g", "h", "i", "j",
		"k", "\xff", "\xff\xff"))
}

func (r *requests) end() []byte     { return oneOf(r, nil, nil, []byte{0}, r.key(), r.key()) }
func (r *requests) value() []byte   { return []byte(oneOf(r, "", "1", "2", "3", "\x00\xff")) }
func (r *requests) lease() int64    { return oneOf[int64](r, 1, 2, 3, 1<<62, -5) }
func (r *requests) revision() int64 { return max(r.now+2-r.Int64N(40), 1) }

func (r *requests) rangeRequest() *pb.RangeRequest {
	request := &pb.RangeRequest{
		Key:          r.key(),
		RangeEnd:     r.end(),
		Limit:        oneOf[int64](r, 0, 0, 0, 1, 2, 5, -1),
		Revision:     oneOf(r, 0, 0, r.revision()),
		Serializable: r.oneIn(4),
		KeysOnly:     r.oneIn(4),
		CountOnly:    r.oneIn(8),
	}

	if r.oneIn(2) {
		request.SortOrder = pb.RangeRequest_SortOrder(r.IntN(3))
		request.SortTarget = pb.RangeRequest_SortTarget(r.IntN(5))
	}

	if r.oneIn(100) {
		request.SortOrder = pb.RangeRequest_SortOrder(r.IntN(4))
		request.SortTarget = pb.RangeRequest_SortTarget(r.IntN(7))
	}

	for _, bound := range []*int64{
		&request.MinModRevision, &request.MaxModRevision, &request.MinCreateRevision, &request.MaxCreateRevision,
	} {
		if r.oneIn(10) {
			*bound = oneOf(r, r.revision(), r.revision(), r.revision(), -1)
		}
	}

	return request
}

func (r *requests) putRequest() *pb.PutRequest {
	request := &pb.PutRequest{Key: r.key(), PrevKv: r.oneIn(2), IgnoreValue: r.oneIn(15), IgnoreLease: r.oneIn(15)}
	if !request.IgnoreValue || r.oneIn(5) {
		request.Value = r.value()
	}
	if r.oneIn(6) {
		request.Lease = r.lease()
	}
	return request
}

func (r *requests) deleteRequest() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: r.key(), RangeEnd: oneOf(r, nil, nil, r.end()), PrevKv: r.oneIn(2)}
}

func (r *requests) comparison() *pb.Compare {
	c := &pb.Compare{
		Key:      r.key(),
		RangeEnd: oneOf(r, nil, r.end()),
		Result:   pb.Compare_CompareResult(r.IntN(4)),
		Target:   pb.Compare_CompareTarget(r.IntN(5)),
	}

	operand, number := c.Target, oneOf(r, 0, 1, 2, -1, r.revision(), r.lease())
	if r.oneIn(20) {
		operand = pb.Compare_CompareTarget(r.IntN(6))
	}

	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: number}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: number}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: number}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: r.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: number}
	}

	return c
}

func (r *requests) txnRequest(depth int) *pb.TxnRequest {
	t, comparisons := &pb.TxnRequest{}, r.IntN(3)
	if r.oneIn(200) {
		comparisons = 125 + r.IntN(5) // around the limit, which nested transactions share
	}

	for range comparisons {
		t.Compare = append(t.Compare, r.comparison())
	}

	for range r.IntN(6) {
		op := &pb.RequestOp{}
		switch n := r.IntN(1000); {
		case n == 0:
		case n < 150 && depth < 3:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: r.txnRequest(depth + 1)}
		case n < 450:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: r.rangeRequest()}
		case n < 850:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: r.putRequest()}
		default:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r.deleteRequest()}
		}

		branch := oneOf(r, &t.Success, &t.Failure)
		*branch = append(*branch, op)
	}

	return t
}

func (r *requests) serializableTxnRequest() *pb.TxnRequest {
	read := func() []*pb.RequestOp {
		request := r.rangeRequest()
		request.Serializable = true
		return []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: request}}}
	}

	return &pb.TxnRequest{
		Compare: []*pb.Compare{r.comparison(), r.comparison()}[r.IntN(2):],
		Success: read(),
		Failure: read(),
	}
}

// call is a request, with its method and an empty response.
type call struct {
	method            string
	request, response proto.Message
}

const rangeStream = "KV/RangeStream"

func (r *requests) nextCall() call {
	switch n := r.IntN(1000); {
	case n < 220:
		return call{"KV/Range", r.rangeRequest(), &pb.RangeResponse{}}
	case n < 270:
		request := r.rangeRequest()
		if request.SortOrder == pb.RangeRequest_NONE { // etcd would sort each part by itself, and then skip keys
			request.SortTarget = pb.RangeRequest_KEY
		}
		return call{rangeStream, request, &pb.RangeStreamResponse{}}
	case n < 520:
		return call{"KV/Put", r.putRequest(), &pb.PutResponse{}}
	case n < 580:
		return call{"KV/DeleteRange", r.deleteRequest(), &pb.DeleteRangeResponse{}}
	case n < 620:
		return call{"KV/Txn", r.serializableTxnRequest(), &pb.TxnResponse{}}
	case n < 900:
		return call{"KV/Txn", r.txnRequest(0), &pb.TxnResponse{}}
	case n < 905:
		return call{"KV/Compact", &pb.CompactionRequest{Revision: r.revision()}, &pb.CompactionResponse{}}
	case n < 940:
		return call{
			"Lease/LeaseGrant",
			&pb.LeaseGrantRequest{ID: r.lease(), TTL: oneOf[int64](r, 86400, 9e9, 9e9+1)},
			&pb.LeaseGrantResponse{},
		}
	case n < 950:
		return call{"Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: r.lease()}, &pb.LeaseRevokeResponse{}}
	case n < 970:
		return call{"Lease/LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: r.lease()}, &pb.LeaseKeepAliveResponse{}}
	case n < 990:
		return call{
			"Lease/LeaseTimeToLive",
			&pb.LeaseTimeToLiveRequest{ID: r.lease(), Keys: r.oneIn(2)},
			&pb.LeaseTimeToLiveResponse{},
		}
	}

	return call{"Lease/LeaseLeases", &pb.LeaseLeasesRequest{}, &pb.LeaseLeasesResponse{}}
}

func (r *requests) watchRequest() *pb.WatchCreateRequest {
	request := &pb.WatchCreateRequest{
		Key: r.key(), RangeEnd: r.end(), PrevKv: r.oneIn(2), WatchId: oneOf[int64](r, 0, 0, 1, 3),
		StartRevision: oneOf(r, 0, 0, r.revision(), r.revision(), 1, -1),
	}
	if r.oneIn(3) {
		request.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(r.IntN(3))}
	}
	return request
}
