package etcdapi

import (
	"cmp"
	"context"
	"hash/fnv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/clusterparts/clusterparts/raftstore"
)

// nodeStatus is what each response says about the node. It is cached, because Store.Stats costs more than a read.
type nodeStatus struct {
	cluster, member, term uint64
	hasLeader, isFull     bool
	ledTerm               uint64 // the last term in which a leader was seen
	isPastGrace           bool   // it has been without a leader for leaderGrace
	// led ends when the node has been without a leader for leaderGrace.
	led     context.Context
	endLead context.CancelFunc
}

const (
	statusInterval = 250 * time.Millisecond
	// leaderGrace lets streams that require a leader outlast an election. etcd waits three election timeouts.
	leaderGrace = 3 * time.Second
)

// numericID derives etcd's kind of ID from a name. A node keeps it when it loses its directory.
func numericID(name string) uint64 {
	if name == "" {
		return 0
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	return h.Sum64()
}

// followStore refreshes the status until the server or its store stops. Only it does, once Open has returned.
func (s *Server) followStore() {
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()

	for lastLed := time.Now(); ; {
		select {
		case now := <-tick.C:
			if status := s.refreshStatus(); status.hasLeader {
				lastLed = now
			} else if now.Sub(lastLed) >= leaderGrace {
				status.endLead()
				s.renewLeadContext(*status, true)
			}
		case <-s.store.Done():
			s.stop(s.store.Err())
			return
		case <-s.ctx.Done():
			return
		}
	}
}

func (s *Server) renewLeadContext(next nodeStatus, isPastGrace bool) {
	next.isPastGrace = isPastGrace
	next.led, next.endLead = context.WithCancel(s.ctx)
	s.status.Store(&next)
}

func (s *Server) refreshStatus() *nodeStatus {
	stats := s.store.Stats()
	status := &nodeStatus{
		cluster:   numericID(stats.Cluster),
		member:    numericID(stats.Name),
		term:      stats.Term,
		hasLeader: stats.Leader != "",
	}

	s.noteChanges(status, stats)
	serving := healthpb.HealthCheckResponse_NOT_SERVING
	if status.hasLeader {
		serving = healthpb.HealthCheckResponse_SERVING
	}

	s.health.SetServingStatus("", serving)
	if old := s.status.Load(); old == nil {
		s.renewLeadContext(*status, false)
	} else {
		status.led, status.endLead, status.isPastGrace = old.led, old.endLead, old.isPastGrace && !status.hasLeader
		s.status.Store(status)
	}

	return status
}

// noteChanges counts a new leader, and logs when the alarm begins and ends.
func (s *Server) noteChanges(next *nodeStatus, stats raftstore.Stats) {
	old := cmp.Or(s.status.Load(), &nodeStatus{})
	next.ledTerm = old.ledTerm
	if next.hasLeader && next.term != old.ledTerm {
		next.ledTerm = next.term
		s.metrics.leaderChanges.Add(1)
	}

	next.isFull = isFull(stats)
	if next.isFull && !old.isFull {
		s.cfg.Logger.Warn("alarm NOSPACE: puts and new leases are refused until there is space",
			"size", stats.Size, "quota", stats.Quota, "disk_full", stats.DiskFull)
	} else if old.isFull && !next.isFull {
		s.cfg.Logger.Warn("alarm NOSPACE has ended", "size", stats.Size, "quota", stats.Quota)
	}
}

// hasLeader never goes by the cache to say no.
func (s *Server) hasLeader() bool { return s.status.Load().hasLeader || s.store.Stats().Leader != "" }

func (s *Server) newHeader(rev raftstore.Revision) *pb.ResponseHeader {
	status := s.status.Load()
	header := &pb.ResponseHeader{
		ClusterId: status.cluster,
		MemberId:  status.member,
		RaftTerm:  status.term,
		Revision:  int64(rev),
	}
	if !status.hasLeader { // the cluster may have formed since
		stats := s.store.Stats()
		header.ClusterId, header.RaftTerm = numericID(stats.Cluster), stats.Term
	}

	return header
}

func (s *Server) currentHeader() *pb.ResponseHeader { return s.newHeader(s.store.Revision()) }
