package etcdapi

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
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

// announcements is the row of the members that MemberAdd has announced, by the host and port of their peer URL. Nodes
// join by themselves; the row lets the tools that are made for etcd see the member before it starts, and go on using
// the ID that they got.
type announcements map[string]announcement

type announcement struct {
	ID        uint64
	PeerURLs  []string
	IsLearner bool
}

var errNotStarted = errors.New("etcdapi: the member has not started")

func (s *Server) isLearner() bool {
	own := s.status.Load().member
	return slices.ContainsFunc(s.store.Peers(), func(p raftstore.Peer) bool {
		return p.Learner && numericID(p.Name) == own
	})
}

func (s *Server) localAnnouncements(ctx context.Context) announcements {
	if !s.store.Stats().Synced {
		return nil
	}

	announced, _, err := readRow[announcements](ctx, s.store, membersKey, raftstore.Local())
	if err != nil { // the store's own members are still worth listing
		return nil
	}
	return *announced
}

func (s *Server) listMembers(ctx context.Context) (members []*pb.Member) {
	announced := s.localAnnouncements(ctx)
	for _, p := range s.store.Peers() {
		member := &pb.Member{
			ID:         numericID(p.Name),
			Name:       p.Name,
			IsLearner:  p.Learner,
			PeerURLs:   []string{"tcp://" + p.Host},
			ClientURLs: s.clientURLsOf(p),
		}
		if a, ok := announced[p.Host]; ok {
			member.PeerURLs = a.PeerURLs
			delete(announced, p.Host)
		}

		members = append(members, member)
	}

	for _, host := range slices.Sorted(maps.Keys(announced)) {
		members = append(members, announced[host].toMember())
	}

	return members
}

func (a announcement) toMember() *pb.Member {
	return &pb.Member{ID: a.ID, PeerURLs: a.PeerURLs, IsLearner: a.IsLearner}
}

// hostOfPeerURLs returns the first one's, since a node has one address.
func hostOfPeerURLs(urls []string) (host string, err error) {
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil || !slices.Contains([]string{"http", "https", "tcp"}, u.Scheme) || u.Port() == "" ||
			u.Path != "" {
			return "", rpctypes.ErrGRPCMemberBadURLs
		}
		if host == "" && u.Hostname() == "localhost" {
			host = "127.0.0.1:" + u.Port()
		}
		host = cmp.Or(host, u.Host)
	}

	if host == "" {
		return "", rpctypes.ErrGRPCMemberBadURLs
	}

	return host, nil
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

	addr := s.Addr()
	if isSelf && addr.IsValid() && !addr.Addr().IsUnspecified() {
		host = addr.Addr().String()
	}

	scheme := "http://"
	if s.cfg.TLS != nil {
		scheme = "https://"
	}

	return []string{scheme + net.JoinHostPort(host, strconv.Itoa(int(addr.Port())))}
}

// findMemberToChange is for administrators. A member that has only been announced comes with its Host and
// errNotStarted.
func (s *Server) findMemberToChange(ctx context.Context, id uint64) (raftstore.Peer, error) {
	if err := s.authorizeAdministrator(ctx); err != nil {
		return raftstore.Peer{}, err
	}

	announced := s.localAnnouncements(ctx)
	for _, p := range s.store.Peers() {
		if a, ok := announced[p.Host]; numericID(p.Name) == id || ok && a.ID == id {
			return p, nil
		}
	}

	for host, a := range announced {
		if a.ID == id {
			return raftstore.Peer{Host: host}, errNotStarted
		}
	}

	return raftstore.Peer{}, rpctypes.ErrGRPCMemberNotFound
}

func (s clusterService) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if r.Linearizable {
		if err := s.store.WaitReady(ctx); err != nil {
			return nil, err
		}
	}
	err := s.authorizeUser(ctx)
	return &pb.MemberListResponse{Header: s.newHeader(0), Members: s.listMembers(ctx)}, err
}

func (s clusterService) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	member, err := s.findMemberToChange(ctx, r.ID)
	if err == nil || errors.Is(err, errNotStarted) {
		// First, since a node that removes itself can write nothing afterwards.
		err = updateRow(ctx, s.store, membersKey, func(announced *announcements) error {
			delete(*announced, member.Host)
			return nil
		})
	}

	if member.Name != "" && (err == nil || errors.Is(err, raftstore.ErrQuota)) {
		err = s.store.Forget(ctx, member.Name)
	}
	if errors.Is(err, raftstore.ErrNoMajority) && len(s.store.Peers()) == 1 {
		err = rpctypes.ErrGRPCMemberNotEnoughStarted
	}

	return &pb.MemberRemoveResponse{Header: s.newHeader(0), Members: s.listMembers(ctx)}, err
}

// MemberPromote waits for the store, which promotes a learner by itself once it has kept up for a while, if there is a
// vote to give.
func (s clusterService) MemberPromote(
	ctx context.Context, r *pb.MemberPromoteRequest,
) (*pb.MemberPromoteResponse, error) {
	member, err := s.findMemberToChange(ctx, r.ID)
	if errors.Is(err, errNotStarted) {
		return nil, rpctypes.ErrGRPCLearnerNotReady
	} else if err == nil && !member.Learner && !s.localAnnouncements(ctx)[member.Host].IsLearner {
		return nil, rpctypes.ErrGRPCMemberNotLearner
	}

	tick := time.NewTicker(statusInterval)
	defer tick.Stop()

	for err == nil && member.Learner {
		select {
		case <-tick.C:
			member, err = s.findMemberToChange(ctx, r.ID)
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil && ctx.Err() != nil || errors.Is(err, errNotStarted) {
			err = rpctypes.ErrGRPCLearnerNotReady
		}
	}

	return &pb.MemberPromoteResponse{Header: s.newHeader(0), Members: s.listMembers(ctx)}, err
}

// MemberAdd changes no majority: the node counts once it has joined and caught up.
func (s clusterService) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	host, err := hostOfPeerURLs(r.PeerURLs)
	if err == nil {
		err = s.authorizeAdministrator(ctx)
	}
	if err != nil {
		return nil, err
	}

	added := announcement{ID: rand.Uint64() | 1<<63, PeerURLs: r.PeerURLs, IsLearner: r.IsLearner}
	err = updateRow(ctx, s.store, membersKey, func(announced *announcements) error {
		_, exists := (*announced)[host]
		if exists || slices.ContainsFunc(s.store.Peers(), func(p raftstore.Peer) bool { return p.Host == host }) {
			return rpctypes.ErrGRPCPeerURLExist
		}
		if *announced == nil {
			*announced = announcements{}
		}
		(*announced)[host] = added
		return nil
	})

	return &pb.MemberAddResponse{Header: s.newHeader(0), Member: added.toMember(), Members: s.listMembers(ctx)}, err
}

// MemberUpdate accepts the address that the member has, which scripts repeat at each start.
func (s clusterService) MemberUpdate(ctx context.Context, r *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	host, err := hostOfPeerURLs(r.PeerURLs)
	if err != nil {
		return nil, err
	}

	member, err := s.findMemberToChange(ctx, r.ID)
	switch {
	case err != nil && !errors.Is(err, errNotStarted):
		return nil, err
	case member.Host != host:
		return nil, notOffered(
			"a member's address is not set from outside: restart the member at the new one, and it tells the others",
		)
	}

	return &pb.MemberUpdateResponse{Header: s.newHeader(0), Members: s.listMembers(ctx)}, nil
}
