package etcdapi

import (
	"context"
	"errors"
	"net"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/clusterparts/clusterparts/raftstore"
)

type clusterService struct {
	pb.UnimplementedClusterServer
	*Server
}

func (s *Server) listMembers() (members []*pb.Member) {
	for _, p := range s.store.Peers() {
		members = append(members, &pb.Member{
			ID: numericID(p.Name), Name: p.Name, IsLearner: p.Learner, PeerURLs: []string{"tcp://" + p.Host}, ClientURLs: s.clientURLsOf(p),
		})
	}
	return members
}

// clientURLsOf returns none rather than one that cannot be right.
func (s *Server) clientURLsOf(p raftstore.Peer) []string {
	if url, ok := s.cfg.ClientURLs[p.Name]; ok {
		return []string{url}
	}
	host, _, _ := net.SplitHostPort(p.Host)
	ownHost, _, _ := net.SplitHostPort(s.store.AdvertisedHost())
	isSelf := numericID(p.Name) == s.status.Load().member
	if !isSelf && host == ownHost {
		return nil
	}
	if isSelf && s.addr.IsValid() && !s.addr.Addr().IsUnspecified() {
		host = s.addr.Addr().String()
	}
	scheme := "http://"
	if s.cfg.TLS != nil {
		scheme = "https://"
	}
	return []string{scheme + net.JoinHostPort(host, strconv.Itoa(int(s.addr.Port())))}
}

// findMemberToChange is for administrators.
func (s *Server) findMemberToChange(ctx context.Context, id uint64) (raftstore.Peer, error) {
	if err := s.authorizeAdministrator(ctx); err != nil {
		return raftstore.Peer{}, err
	}
	for _, p := range s.store.Peers() {
		if numericID(p.Name) == id {
			return p, nil
		}
	}
	return raftstore.Peer{}, rpctypes.ErrGRPCMemberNotFound
}

func (s clusterService) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	err := s.authorizeUser(ctx)
	if err == nil && r.Linearizable {
		err = s.store.WaitReady(ctx)
	}
	return &pb.MemberListResponse{Header: s.newHeader(0), Members: s.listMembers()}, err
}

func (s clusterService) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	member, err := s.findMemberToChange(ctx, r.ID)
	if err == nil {
		err = s.store.Forget(ctx, member.Name)
	}
	if errors.Is(err, raftstore.ErrNoMajority) && len(s.store.Peers()) == 1 {
		err = rpctypes.ErrGRPCMemberNotEnoughStarted
	}
	return &pb.MemberRemoveResponse{Header: s.newHeader(0), Members: s.listMembers()}, err
}

// MemberPromote waits for the store, which promotes a learner by itself once it has kept up for a while, if there is a vote to give.
func (s clusterService) MemberPromote(ctx context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	member, err := s.findMemberToChange(ctx, r.ID)
	if err == nil && !member.Learner {
		return nil, rpctypes.ErrGRPCMemberNotLearner
	}
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	for err == nil && member.Learner {
		select {
		case <-tick.C:
			member, err = s.findMemberToChange(ctx, r.ID)
		case <-ctx.Done():
			err = rpctypes.ErrGRPCLearnerNotReady
		}
	}
	return &pb.MemberPromoteResponse{Header: s.newHeader(0), Members: s.listMembers()}, err
}

func (clusterService) MemberAdd(context.Context, *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	return nil, notOffered("a member is not announced beforehand: start it with the address of any member to join, and it becomes a learner and then a voter")
}

func (clusterService) MemberUpdate(context.Context, *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	return nil, notOffered("a member's address is not set from outside: restart the member at the new one, and it tells the others")
}
