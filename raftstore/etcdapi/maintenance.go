package etcdapi

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/clusterparts/clusterparts/raftstore"
)

type maintenanceService struct {
	pb.UnimplementedMaintenanceServer
	*Server
}

func (s maintenanceService) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	if err := s.authorizeUser(ctx); err != nil {
		return nil, err
	}

	stats := s.store.Stats()
	response := &pb.StatusResponse{
		Header:           s.newHeader(stats.Revision),
		Version:          Version,
		StorageVersion:   clusterVersion,
		IsLearner:        s.isLearner(),
		DbSize:           stats.Size,
		DbSizeInUse:      stats.Size,
		DbSizeQuota:      stats.Quota,
		DowngradeInfo:    &pb.DowngradeInfo{},
		Leader:           numericID(stats.Leader),
		RaftTerm:         stats.Term,
		RaftIndex:        max(stats.Commit, stats.Applied),
		RaftAppliedIndex: stats.Applied,
	}
	if stats.Leader == "" {
		response.Errors = append(response.Errors, rpctypes.ErrNoLeader.Error())
	}

	for _, alarm := range alarmsOf(stats) {
		response.Errors = append(response.Errors, alarm.String())
	}

	return response, nil
}

func isFull(stats raftstore.Stats) bool {
	return stats.DiskFull || stats.Quota > 0 && stats.Size > stats.Quota
}

// alarmsOf reports NOSPACE for as long as puts are refused. There is no CORRUPT: a node whose state differs stops.
func alarmsOf(stats raftstore.Stats) []*pb.AlarmMember {
	if isFull(stats) {
		return []*pb.AlarmMember{{MemberID: numericID(stats.Name), Alarm: pb.AlarmType_NOSPACE}}
	}
	return nil
}

// Alarm clears nothing, and lists nothing as cleared: an alarm ends by itself when there is space.
func (s maintenanceService) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	authorize := s.authorizeUser
	if r.Action != pb.AlarmRequest_GET {
		authorize = s.authorizeRoot
	}

	if err := authorize(ctx); err != nil {
		return nil, err
	}

	if r.Action == pb.AlarmRequest_ACTIVATE {
		return nil, notOffered("alarms cannot be raised from outside")
	}

	response := &pb.AlarmResponse{Header: s.currentHeader()}
	if r.Action == pb.AlarmRequest_GET && r.Alarm != pb.AlarmType_CORRUPT {
		response.Alarms = alarmsOf(s.store.Stats())
	}

	return response, nil
}

// Defragment succeeds, so that scheduled jobs go on working. Its response has no field to say more in, so the header
// does.
func (s maintenanceService) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	if err := s.authorizeInspection(ctx); err != nil {
		return nil, err
	}
	s.cfg.Logger.Info("Defragment has done nothing: the store gives space back by itself")
	// Not for JSON.
	_ = grpc.SetHeader(ctx, metadata.Pairs("etcdapi-notice", "nothing was done: the store gives space back by itself"))
	return &pb.DefragmentResponse{Header: s.currentHeader()}, nil
}

// HashKV is equal on all nodes, but not equal to etcd's. It covers the keys at a revision, without their history.
func (s maintenanceService) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	if err := s.authorizeInspection(ctx); err != nil {
		return nil, err
	}

	stats := s.store.Stats()
	at := stats.Revision // so that a node without a leader can be compared too
	if r.Revision > int64(at) {
		return nil, raftstore.ErrFuture
	} else if r.Revision > 0 {
		at = uint64(r.Revision)
	}

	hash, _, err := s.store.Hash(ctx, at)
	response := &pb.HashKVResponse{
		Header:          s.newHeader(stats.Revision),
		Hash:            uint32(hash),
		HashRevision:    int64(at),
		CompactRevision: int64(stats.Oldest),
	}
	if stats.Oldest == 0 {
		response.CompactRevision = -1
	}

	return response, err
}

func (s maintenanceService) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	response, err := s.HashKV(ctx, &pb.HashKVRequest{})
	return &pb.HashResponse{Header: response.GetHeader(), Hash: response.GetHash()}, err
}

func (s maintenanceService) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	target, err := s.findMemberToChange(ctx, r.TargetID)
	switch stats := s.store.Stats(); {
	case err != nil && !errors.Is(err, rpctypes.ErrGRPCMemberNotFound) && !errors.Is(err, errNotStarted):
	case !stats.Leading:
		err = rpctypes.ErrGRPCNotLeader
	case err != nil || target.Learner:
		err = rpctypes.ErrGRPCBadLeaderTransferee
	case target.Name != stats.Name:
		if err = s.store.TransferLeadership(ctx, target.Name); err == nil {
			err = s.store.WaitReady(ctx) // a client that asks next finds the new leader
		}
	}

	return &pb.MoveLeaderResponse{Header: s.currentHeader()}, err
}

func (maintenanceService) Downgrade(context.Context, *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	return nil, notOffered("there is no version of etcd to go back to; etcdkv copy moves the keys into one")
}
