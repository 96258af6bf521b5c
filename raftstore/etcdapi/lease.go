package etcdapi

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/raftstore"
)

type leaseService struct {
	pb.UnimplementedLeaseServer
	*Server
}

const maxLeaseSeconds = 9_000_000_000

// wholeSeconds rounds down, but not to the 0 that stands for a lease that has ended.
func wholeSeconds(ttl time.Duration) int64 { return max(int64(ttl/time.Second), 1) }

func (s leaseService) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	if r.TTL > maxLeaseSeconds {
		return nil, rpctypes.ErrGRPCLeaseTTLTooLarge
	}

	if err := s.store.WaitRevision(ctx, 0); err != nil {
		return nil, err
	}
	if err := s.authorizeUser(ctx); err != nil {
		return nil, err
	}

	if isFull(s.store.Stats()) { // leases take memory, and the quota does not count them
		return nil, rpctypes.ErrGRPCNoSpace
	}

	lease, err := s.store.GrantLease(ctx, raftstore.LeaseID(r.ID), time.Duration(max(r.TTL, 1))*time.Second)
	if err != nil {
		return nil, err
	}

	return &pb.LeaseGrantResponse{Header: s.currentHeader(), ID: int64(lease.ID), TTL: wholeSeconds(lease.TTL)}, nil
}

func (s leaseService) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	if err := s.store.WaitReady(ctx); err != nil { // for the newest users and roles
		return nil, err
	}
	if err := s.authorizeLease(ctx, raftstore.LeaseID(r.ID), raftstore.DeleteKey); err != nil {
		return nil, err
	}
	if err := s.store.Revoke(ctx, raftstore.LeaseID(r.ID)); err != nil {
		return nil, err
	}

	return &pb.LeaseRevokeResponse{Header: s.currentHeader()}, nil
}

// keepAlivesInFlight is the number of a stream's renewals that may wait for the leader. A client with many leases sends
// them all at once.
const keepAlivesInFlight = 256

// LeaseKeepAlive renews side by side, and answers in order.
func (s leaseService) LeaseKeepAlive(
	stream grpc.BidiStreamingServer[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse],
) error {
	type renewal struct {
		response *pb.LeaseKeepAliveResponse
		err      error
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()

	requests := receiveInBackground(ctx, s.Server, stream.Recv)
	var pending []chan renewal
	for requests != nil || len(pending) > 0 {
		var oldest chan renewal
		next := requests
		if len(pending) > 0 {
			oldest = pending[0]
		}
		if len(pending) == keepAlivesInFlight {
			next = nil
		}

		select {
		case got := <-next:
			if errors.Is(got.err, io.EOF) {
				requests = nil
				continue
			} else if got.err != nil {
				return got.err
			}

			renewed := make(chan renewal, 1)
			pending = append(pending, renewed)
			s.goroutines.Go(func() {
				response, err := s.renewLease(ctx, raftstore.LeaseID(got.request.ID))
				renewed <- renewal{response, err}
			})
		case done := <-oldest:
			pending = pending[1:]
			if done.err != nil {
				return done.err
			}
			if err := stream.Send(done.response); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	return nil
}

// renewLease answers TTL 0 for a lease that has ended.
func (s leaseService) renewLease(ctx context.Context, id raftstore.LeaseID) (*pb.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()

	if err := s.store.WaitRevision(ctx, 0); err != nil {
		return nil, err
	}
	if err := s.authorizeLease(ctx, id, raftstore.DeleteKey); err != nil {
		return nil, err
	}

	// The revision is from before the renewal, so that a client cannot take a lease for alive at one where it was
	// revoked.
	response := &pb.LeaseKeepAliveResponse{Header: s.currentHeader(), ID: int64(id)}
	switch lease, err := s.store.KeepAlive(ctx, id); {
	case err == nil:
		response.TTL = wholeSeconds(lease.TTL)
	case !errors.Is(err, raftstore.ErrNoLease):
		return nil, err
	}

	return response, nil
}

// LeaseTimeToLive answers TTL -1 for a lease that has ended.
func (s leaseService) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest,
) (*pb.LeaseTimeToLiveResponse, error) {
	id := raftstore.LeaseID(r.ID)
	if err := s.store.WaitRevision(ctx, 0); err != nil {
		return nil, err
	}
	if err := s.authorizeUser(ctx); err != nil {
		return nil, err
	}

	lease, err := s.store.TimeToLive(ctx, id)
	var keys []string
	if err == nil && r.Keys {
		keys, err = s.store.LeaseKeys(ctx, id)
	}
	if errors.Is(err, raftstore.ErrNoLease) {
		return &pb.LeaseTimeToLiveResponse{Header: s.currentHeader(), ID: r.ID, TTL: -1}, nil
	}

	response := &pb.LeaseTimeToLiveResponse{
		Header: s.currentHeader(), ID: r.ID, TTL: int64(lease.Left / time.Second), GrantedTTL: wholeSeconds(lease.TTL),
	}
	for i := 0; i < len(keys) && err == nil; i++ {
		response.Keys = append(response.Keys, []byte(keys[i]))
		err = s.authorizeRead(ctx, toRange(response.Keys[i], nil))
	}

	return response, err
}

// LeaseLeases needs the right to read the keys of all leases, as in etcd.
func (s leaseService) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	if err := s.checkPermissions(ctx, &readAllKeys); err != nil {
		return nil, err
	}

	ids, err := s.store.Leases(ctx)
	if err == nil {
		err = s.authorizeUser(ctx)
	}

	response := &pb.LeaseLeasesResponse{Header: s.currentHeader()}
	for i := 0; i < len(ids) && err == nil; i++ {
		response.Leases = append(response.Leases, &pb.LeaseStatus{ID: int64(ids[i])})
		err = s.authorizeLease(ctx, ids[i], raftstore.GetKey)
	}

	return response, err
}
