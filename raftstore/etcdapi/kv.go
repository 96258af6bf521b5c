package etcdapi

import (
	"context"
	"errors"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

type kvService struct {
	pb.UnimplementedKVServer
	*Server
}

// toRange converts etcd's form: no end means one key, and the end "\x00" means none. It leaves out the server's own
// rows.
func toRange(key, end []byte) raftstore.Range {
	r := raftstore.Range{From: string(key), To: string(end)}
	switch r.To {
	case "":
		r = singleKey(r.From)
	case "\x00":
		r.To = reservedFrom
	}
	return raftstore.Range{From: min(r.From, reservedFrom), To: min(r.To, reservedFrom)}
}

func singleKey(key string) raftstore.Range { return raftstore.Range{From: key, To: key + "\x00"} }

var (
	sortTargets = map[pb.RangeRequest_SortTarget]raftstore.SortBy{
		pb.RangeRequest_KEY:     raftstore.ByKey,
		pb.RangeRequest_VERSION: raftstore.ByVersion,
		pb.RangeRequest_CREATE:  raftstore.ByCreate,
		pb.RangeRequest_MOD:     raftstore.ByMod,
		pb.RangeRequest_VALUE:   raftstore.ByValue,
	}
	sortOrders = map[pb.RangeRequest_SortOrder]raftstore.Order{
		pb.RangeRequest_NONE:    raftstore.Unordered,
		pb.RangeRequest_ASCEND:  raftstore.Ascending,
		pb.RangeRequest_DESCEND: raftstore.Descending,
	}
)

func toQuery(r *pb.RangeRequest) (raftstore.Query, error) {
	by, isTarget := sortTargets[r.SortTarget]
	order, isOrder := sortOrders[r.SortOrder]
	q := raftstore.Query{Range: toRange(r.Key, r.RangeEnd), By: by, Order: order, CountOnly: r.CountOnly}
	q.Limit, q.KeysOnly = int(min(max(r.Limit, 0), math.MaxInt32)), r.KeysOnly

	q.MinMod, q.MaxMod = toBounds(r.MinModRevision, r.MaxModRevision)
	q.MinCreate, q.MaxCreate = toBounds(r.MinCreateRevision, r.MaxCreateRevision)
	switch {
	case len(r.Key) == 0:
		return q, rpctypes.ErrGRPCEmptyKey
	case !isTarget || !isOrder:
		return q, rpctypes.ErrGRPCInvalidSortOption
	}

	return q, nil
}

// toBounds keeps the meaning of negative bounds, which all revisions are above.
func toBounds(least, most int64) (raftstore.Revision, raftstore.Revision) {
	switch {
	case most < 0:
		return math.MaxUint64, 0
	case least < 0:
		least = 1
	}
	return uint64(least), uint64(most)
}

func toKeyValue(kv *raftstore.KV) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: []byte(kv.Key), Value: kv.Value, CreateRevision: int64(kv.Create), ModRevision: int64(kv.Mod),
		Version: int64(kv.Version), Lease: int64(kv.Lease),
	}
}

// toRangeKeyValue leaves out the lease where etcd does, which answers these requests from an index that has none.
func toRangeKeyValue(r *pb.RangeRequest, kv *raftstore.KV) *mvccpb.KeyValue {
	out := toKeyValue(kv)
	if r.KeysOnly && r.SortTarget != pb.RangeRequest_VALUE {
		out.Lease = 0
	}
	return out
}

func toRangeResponse(
	r *pb.RangeRequest, header *pb.ResponseHeader, kvs []raftstore.KV, count int, more bool,
) *pb.RangeResponse {
	response := &pb.RangeResponse{
		Header: header,
		Kvs:    make([]*mvccpb.KeyValue, len(kvs)),
		Count:  int64(count),
		More:   more,
	}
	for i := range kvs {
		response.Kvs[i] = toRangeKeyValue(r, &kvs[i])
	}

	return response
}

func (s kvService) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	q, err := s.admitRange(ctx, r)
	if err != nil {
		return nil, err
	}

	var opts []raftstore.ReadOption
	if r.Serializable || r.Revision > 0 {
		opts, _, err = s.chooseRevision(ctx, r)
		if err != nil {
			return nil, err
		}
	}

	page, err := s.store.Query(ctx, q, opts...)
	if err == nil { // the read has brought the replica up to date, with its users and roles
		_, _, err = s.authorizeRights(ctx, func(r *rights) bool { return r.mayRead(q.Range) })
	}
	if err != nil {
		return nil, err
	}

	return toRangeResponse(r, s.newHeader(page.Revision), page.KVs, page.Count, page.More), nil
}

func (s kvService) admitRange(ctx context.Context, r *pb.RangeRequest) (raftstore.Query, error) {
	q, err := toQuery(r)
	if err == nil {
		err = s.authorizeRead(ctx, q.Range)
	}
	return q, err
}

// chooseRevision returns the option for a read, and the store's revision. Unless the read is serializable it asks the
// leader, even for an old revision: the header has the newest, and the old one may have been compacted.
func (s kvService) chooseRevision(
	ctx context.Context, r *pb.RangeRequest,
) ([]raftstore.ReadOption, raftstore.Revision, error) {
	await := s.store.WaitReady
	if r.Serializable {
		await = func(ctx context.Context) error { return s.store.WaitRevision(ctx, 0) }
	} else if r.Revision <= 0 {
		await = func(ctx context.Context) error { return s.catchUpWithRange(ctx, toRange(r.Key, r.RangeEnd)) }
	}

	if err := await(ctx); err != nil {
		return nil, 0, err
	}

	now := s.store.Revision()
	switch {
	case r.Revision > int64(now):
		return nil, 0, raftstore.ErrFuture
	case r.Revision > 0:
		return []raftstore.ReadOption{raftstore.AtRevision(uint64(r.Revision))}, now, nil
	}

	return []raftstore.ReadOption{raftstore.Local()}, now, nil
}

// catchUpWithRange brings the replica up to date. Only a read of the keys also waits for the deletion of those whose
// TTL is over.
func (s kvService) catchUpWithRange(ctx context.Context, keys raftstore.Range) error {
	keys.KeysOnly = true
	for _, err := range s.store.Range(ctx, keys) {
		return err
	}
	return nil
}

// streamChunkBytes is the size from which a part of a range is sent.
const streamChunkBytes = 512 << 10

// RangeStream has the header, the count and More in its last message alone, so that merging all gives the response of
// Range.
func (s kvService) RangeStream(r *pb.RangeRequest, stream grpc.ServerStreamingServer[pb.RangeStreamResponse]) error {
	ctx := stream.Context()
	q, err := s.admitRange(ctx, r)
	switch {
	case err != nil:
		return err
	case q.Order == raftstore.Descending || q.Order == raftstore.Ascending && q.By != raftstore.ByKey:
		return status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	case q.MinMod|q.MaxMod|q.MinCreate|q.MaxCreate != 0:
		return status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
	}

	limited, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()

	if q.By != raftstore.ByKey { // etcd lets this one sort order pass, which needs all keys at once
		whole, err := s.Range(limited, r)
		if err != nil {
			return err
		}
		return stream.Send(&pb.RangeStreamResponse{RangeResponse: whole})
	}

	opts, now, err := s.chooseRevision(limited, r)
	if err != nil {
		return err
	}
	if r.Revision <= 0 {
		opts = []raftstore.ReadOption{raftstore.AtRevision(now)}
	}

	limit, chunk, size, count := q.Limit, &pb.RangeResponse{}, 0, 0
	q.Limit, q.KeysOnly = 0, q.KeysOnly || q.CountOnly
	for kv, err := range s.store.Range(ctx, q.Range, opts...) {
		if err != nil {
			return err
		}

		if q.CountOnly || count == limit && limit > 0 {
			count, err = s.store.Count(ctx, q.Range, opts...)
			if err != nil {
				return err
			}
			chunk.More = !q.CountOnly
			break
		}

		if size >= streamChunkBytes {
			if err := stream.Send(&pb.RangeStreamResponse{RangeResponse: chunk}); err != nil {
				return err
			}
			chunk, size = &pb.RangeResponse{}, 0
		}

		chunk.Kvs = append(chunk.Kvs, toRangeKeyValue(r, &kv))
		size, count = size+len(kv.Key)+len(kv.Value)+32, count+1
	}

	chunk.Header, chunk.Count = s.newHeader(now), int64(count)
	return stream.Send(&pb.RangeStreamResponse{RangeResponse: chunk})
}

func (s kvService) checkSize(request proto.Message) error {
	if proto.Size(request) > s.cfg.MaxRequestBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

func (s kvService) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	op, err := toPutOp(r)
	if err == nil {
		err = s.checkSize(r)
	}
	if err != nil {
		return nil, err
	}

	result, err := s.runTxn(ctx, raftstore.Txn{Then: []raftstore.Op{op}})
	if err != nil {
		return nil, err
	}

	return toPutResponse(s.newHeader(result.Revision), &result.Results[0]), nil
}

func (s kvService) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	op, err := toDeleteOp(r)
	if err == nil {
		err = s.checkSize(r)
	}
	if err != nil {
		return nil, err
	}

	result, err := s.runTxn(ctx, raftstore.Txn{Then: []raftstore.Op{op}})
	if err != nil {
		return nil, err
	}

	return toDeleteResponse(s.newHeader(result.Revision), &result.Results[0]), nil
}

func (s kvService) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	t, err := (&txnConverter{}).convertTxn(r, s.cfg.MaxTxnOps, 0)
	if err == nil {
		err = s.checkSize(r)
	}
	if err != nil {
		return nil, err
	}

	run, restore := s.runTxn, spareReplacedKeys(t)
	if isSerializable(r) {
		run = s.runLocalTxn
	}

	result, err := run(ctx, *t)
	if errors.As(err, new(*clusterparts.FieldError)) { // convertTxn has checked all else that the store refuses
		err = rpctypes.ErrGRPCDuplicateKey
	}
	if err != nil {
		return nil, err
	}

	restore(&result)
	response := newTxnResponder(r, &result).toTxnResponse(r, &result)
	response.Header = s.newHeader(result.Revision)
	return response, nil
}

// Compact ignores physical: the store gives memory back by itself, and the disk with its next snapshot.
func (s kvService) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	if err := s.authorizeAdministrator(ctx); err != nil {
		return nil, err
	}
	if err := s.store.Compact(ctx, uint64(max(r.Revision, 0))); err != nil {
		return nil, err
	}
	return &pb.CompactionResponse{Header: s.currentHeader()}, nil
}
