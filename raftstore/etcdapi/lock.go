package etcdapi

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// lockService is etcd's Lock and Election. Both keep a queue as clientv3's package concurrency does: each who waits has
// the key name/lease, and the oldest key holds. They read and write through kvService, with the client's own rights.
type lockService struct{ kv kvService }

// The methods that wait for as long as their client does.
const lockMethod, campaignMethod = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"

// defaultLockSeconds is the TTL of the lease that is granted to a request without one.
const defaultLockSeconds = 60

var (
	errSessionExpired   = status.Error(codes.Unknown, "mutex: session is expired")
	errNotElected       = status.Error(codes.Unknown, "election: not leader")
	errNobodyElected    = status.Error(codes.Unknown, "election: no leader")
	errMissingLeaderKey = status.Error(codes.Unknown, `"leader" field must be provided`)
)

func (s lockService) describe() (lock, election *grpc.ServiceDesc, err error) {
	forLock, lockErr := describeMessages("v3lockpb", lockMessages)
	forElection, electionErr := describeMessages("v3electionpb", electionMessages)
	if err := errors.Join(lockErr, electionErr); err != nil {
		return nil, nil, fmt.Errorf("etcdapi: describing the services for locks: %w", err)
	}

	type methods = map[string]func(context.Context, message, message) error
	lock = describeService("v3lockpb.Lock", forLock, methods{"Lock": s.lock, "Unlock": s.unlock})

	election = describeService("v3electionpb.Election", forElection, methods{
		"Campaign": s.campaign, "Proclaim": s.proclaim, "Leader": s.leader, "Resign": s.resign,
	})
	election.Streams = []grpc.StreamDesc{
		{StreamName: "Observe", ServerStreams: true, Handler: func(_ any, stream grpc.ServerStream) error {
			request := newMessage(forElection, "LeaderRequest")
			if err := stream.RecvMsg(request.fields.Interface()); err != nil {
				return err
			}

			return s.observe(stream.Context(), request.bytes("name"),
				func(header *pb.ResponseHeader, kv *mvccpb.KeyValue) error {
					response := newMessage(forElection, "LeaderResponse")
					response.set("header", header)
					response.set("kv", kv)
					return stream.SendMsg(response.fields.Interface())
				})
		}},
	}

	return lock, election, nil
}

func (s lockService) lock(ctx context.Context, request, response message) error {
	own, header, err := s.acquire(ctx, request.bytes("name"), request.number("lease"), nil, false)
	if err == nil {
		response.set("header", header)
		response.set("key", own.Key)
	}
	return err
}

func (s lockService) unlock(ctx context.Context, request, response message) error {
	deleted, err := s.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: request.bytes("key")})
	if err == nil {
		response.set("header", deleted.Header)
	}
	return err
}

func (s lockService) campaign(ctx context.Context, request, response message) error {
	own, header, err := s.acquire(ctx, request.bytes("name"), request.number("lease"), request.bytes("value"), true)
	if err == nil {
		response.set("header", header)
		leader := response.nested("leader")
		leader.set("name", request.bytes("name"))
		leader.set("key", own.Key)
		leader.set("rev", own.CreateRevision)
		leader.set("lease", own.Lease)
	}

	return err
}

func (s lockService) proclaim(ctx context.Context, request, response message) error {
	if !request.has("leader") {
		return errMissingLeaderKey
	}

	leader := request.nested("leader")
	put := &pb.PutRequest{Key: leader.bytes("key"), Value: request.bytes("value"), Lease: leader.number("lease")}
	put.IgnoreLease = put.Lease == 0 // or the key would outlive its holder

	result, err := s.kv.Txn(ctx, ifCreatedAt(put.Key, leader.number("rev"), putRequestOp(put)))
	switch {
	case err != nil:
		return err
	case !result.Succeeded:
		return errNotElected
	}

	response.set("header", result.Header)
	return nil
}

func (s lockService) resign(ctx context.Context, request, response message) error {
	if !request.has("leader") {
		return errMissingLeaderKey
	}
	leader := request.nested("leader")
	result, err := s.leaveQueue(ctx, leader.bytes("key"), leader.number("rev"))
	if err == nil {
		response.set("header", result.Header)
	}
	return err
}

func (s lockService) leader(ctx context.Context, request, response message) error {
	first, err := s.kv.Range(ctx, firstInQueue(request.bytes("name")))
	switch {
	case err != nil:
		return err
	case len(first.Kvs) == 0:
		return errNobodyElected
	}

	response.set("header", first.Header)
	response.set("kv", first.Kvs[0])
	return nil
}

func firstInQueue(name []byte) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s0", name),
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND, Limit: 1,
	}
}

func putRequestOp(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func rangeRequestOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func ifCreatedAt(key []byte, revision int64, then ...*pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{
			{Key: key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision}},
		},
		Success: then,
	}
}

func (s lockService) leaveQueue(ctx context.Context, key []byte, created int64) (*pb.TxnResponse, error) {
	deletion := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}
	return s.kv.Txn(ctx, ifCreatedAt(key, created, &pb.RequestOp{Request: deletion}))
}

// acquire returns the client's key once it is the oldest. A client that gives up leaves the queue. When the server
// stops the key stays, so that its client keeps its place by asking another node with the same lease.
func (s lockService) acquire(
	ctx context.Context, name []byte, lease int64, value []byte, setsValue bool,
) (*mvccpb.KeyValue, *pb.ResponseHeader, error) {
	// These writes go on without the client, which would otherwise leave a key behind that nobody knows of.
	detach := func() (context.Context, func()) {
		detached, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.kv.cfg.RequestTimeout)
		forget := context.AfterFunc(s.kv.ctx, cancel)
		return detached, func() { forget(); cancel() }
	}

	joining, cancel := detach()
	own, isWaiting, err := s.joinQueue(joining, name, lease, value, setsValue)
	cancel()
	if err != nil {
		return nil, nil, err
	}

	// A holder that asks again does not lose the lock by giving up.
	header, err := s.awaitTurn(ctx, name, own, &isWaiting)
	if err != nil && isWaiting && s.kv.ctx.Err() == nil {
		leaving, cancel := detach()
		defer cancel()
		_, _ = s.leaveQueue(leaving, own.Key, own.CreateRevision) // or it ends with its lease
	}

	return own, header, err
}

func (s lockService) joinQueue(
	ctx context.Context, name []byte, lease int64, value []byte, setsValue bool,
) (_ *mvccpb.KeyValue, isNew bool, _ error) {
	if lease == 0 {
		granted, err := leaseService{Server: s.kv.Server}.LeaseGrant(ctx, &pb.LeaseGrantRequest{
			TTL: defaultLockSeconds,
		})
		if err != nil {
			return nil, false, err
		}
		lease = granted.ID
	}

	key := fmt.Appendf(nil, "%s/%x", name, lease)
	put := putRequestOp(&pb.PutRequest{Key: key, Value: value, Lease: lease})
	get := rangeRequestOp(&pb.RangeRequest{Key: key})

	join := ifCreatedAt(key, 0, put, get)
	join.Failure = []*pb.RequestOp{get}
	if setsValue {
		differs := &pb.Compare{
			Key:         key,
			Target:      pb.Compare_VALUE,
			Result:      pb.Compare_NOT_EQUAL,
			TargetUnion: &pb.Compare_Value{Value: value},
		}
		update := &pb.TxnRequest{Compare: []*pb.Compare{differs}, Success: []*pb.RequestOp{put}}
		join.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: update}}, get}
	}

	result, err := s.kv.Txn(ctx, join)
	if err != nil {
		return nil, false, err
	}

	return result.Responses[len(result.Responses)-1].GetResponseRange().Kvs[0], result.Succeeded, nil
}

// awaitTurn reads and watches only the key just ahead, so that a release wakes one.
func (s lockService) awaitTurn(
	ctx context.Context, name []byte, own *mvccpb.KeyValue, isWaiting *bool,
) (*pb.ResponseHeader, error) {
	justAhead := firstInQueue(name)
	justAhead.SortOrder = pb.RangeRequest_DESCEND

	justAhead.MaxCreateRevision = own.CreateRevision - 1
	justAhead.KeysOnly = true
	for {
		queue, err := s.kv.Range(ctx, justAhead)
		if err != nil {
			return nil, err
		}

		// That read has brought the replica up to date, and a key that is still there was there then.
		isQueued, err := s.kv.store.Holds(ctx,
			[]raftstore.Cond{{Key: string(own.Key), Field: raftstore.Create, Number: uint64(own.CreateRevision)}},
			raftstore.Local())
		switch {
		case errors.As(err, new(*raftstore.CompactedError)):
			continue
		case err != nil:
			return nil, err
		case !isQueued:
			return nil, errSessionExpired
		case len(queue.Kvs) == 0:
			return queue.Header, nil
		}

		*isWaiting = true
		for batch, err := range s.kv.store.History(ctx, toRange(queue.Kvs[0].Key, nil), uint64(queue.Header.Revision)+1,
			raftstore.NoPuts()) {
			if err != nil && !errors.As(err, new(*raftstore.CompactedError)) {
				return nil, err
			} else if len(batch.Changes) > 0 {
				break
			}
		}
	}
}

// observe sends the leader, and then each new leader and each value that one proclaims.
func (s lockService) observe(
	ctx context.Context, name []byte, send func(*pb.ResponseHeader, *mvccpb.KeyValue) error,
) error {
	first := firstInQueue(name)
	var leader *mvccpb.KeyValue
	look := func(at raftstore.Revision) (raftstore.Revision, error) {
		first.Revision, first.Serializable = int64(at), at > 0
		queue, err := s.kv.Range(ctx, first)
		if err != nil {
			return 0, err
		}
		if at > 0 {
			queue.Header.Revision = int64(at)
		}

		previous := leader
		leader = nil
		if len(queue.Kvs) > 0 {
			leader = queue.Kvs[0]
			if leader.ModRevision != previous.GetModRevision() || string(leader.Key) != string(previous.Key) {
				err = send(queue.Header, leader)
			}
		}

		return uint64(queue.Header.Revision), err
	}

	follow := func(from raftstore.Revision) error {
		for batch, err := range s.kv.store.History(ctx, toRange(first.Key, first.RangeEnd), from) {
			for _, c := range batch.Changes {
				if leader == nil && c.Op == clusterparts.Put || c.KV.Key == string(leader.GetKey()) {
					_, err = look(batch.Revision)
					break
				}
			}
			if err != nil {
				return err
			}
		}

		return ctx.Err()
	}

	for {
		now, err := look(0)
		if err == nil {
			err = follow(now + 1)
		}
		if !errors.As(err, new(*raftstore.CompactedError)) {
			return err
		}
	}
}
