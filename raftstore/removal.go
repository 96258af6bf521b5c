package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

var errRemovedWithAdvice = fmt.Errorf("%w; to let this node join again, %s", ErrRemoved, emptyDirectory)

// FailRemoved stops a node of which the leader says that it was removed.
func (n *raftNode) FailRemoved() {
	// After a restart, the leader's discovery source takes a moment to learn that the node is back.
	mayBeOutdated := !n.peerTable.IsForgotten(n.id) && time.Since(n.openedAt) < 10*n.cfg.HeartbeatTimeout

	switch {
	case n.retiring.Load() > 0:
		n.life.beginStop(ErrRemoved)
	case !mayBeOutdated:
		n.life.stopOnFault(errRemovedWithAdvice)
	}
}

// recordRemoval keeps a node that has stopped as retired or forgotten from joining again, even among peers that have
// no record of it. A mere report of discovery may be wrong, and is not recorded.
func (n *raftNode) recordRemoval() {
	wasRequested := n.retiring.Load() > 0 && !n.hasLeft.Load() || n.peerTable.IsForgotten(n.id)
	if !wasRequested || !errors.Is(n.life.stopReason(), ErrRemoved) {
		return
	}

	if err := n.dir.RecordVerdict(datadir.Removed); err != nil {
		n.log.Warn("cannot record the removal; do not start this node on its directory again", "error", err)
	}
}

// explainRetirement adds the cause and the next step to the error of a retirement.
func (s *Store) explainRetirement(ctx context.Context, err error) error {
	const retry = "Keep this node running, and retire it again afterwards, unless it has been removed by then"

	// The last view may be older than the fault for which the leader has rejected the removal.
	q := s.Quorum()
	if errors.Is(err, ErrNoMajority) {
		ctx, cancel := context.WithTimeout(ctx, 4*s.node.rpcTimeout())
		defer cancel()

		if fresh, checkErr := s.CheckQuorum(ctx); checkErr == nil {
			q = fresh
		}
	}

	leader, _ := s.node.Leader()
	isLast := len(q.Voters) == 1 && q.Voters[0].Name == s.node.cfg.Name && len(q.Joining)+len(q.Standby) == 0

	switch {
	case s.life.isStopping(), errors.Is(err, ErrDenied):
		return fmt.Errorf("%w; stop this node, and forget it on another one", err)
	case isLast || leader != "" && len(s.node.OtherMembers()) == 0:
		return fmt.Errorf("%w: this is the last node that can vote; add another first, "+
			"or just stop this one to end the cluster", err)
	case leader == "":
		return fmt.Errorf("%w. Restore the quorum of the voters %v. %s", err, s.listVoterNames(), retry)
	case q.HealthyVoters() < len(q.Voters) || len(q.Problems) > 0:
		return fmt.Errorf("%w. %s %s", err, s.adviseOnOthers(q), retry)
	}

	return fmt.Errorf("%w. Check that the voters %v and their standbys are up. %s", err, s.listVoterNames(), retry)
}

// adviseOnOthers does not ask to bring this node back, which counts as unhealthy while it is being removed.
func (s *Store) adviseOnOthers(q Quorum) string {
	for i, voter := range q.Voters {
		q.Voters[i].Healthy = voter.Healthy || voter.Name == s.node.cfg.Name
	}
	return cmp.Or(q.Advice(), "Wait until the vote is handed over.")
}

func (s *Store) listVoterNames() (names []string) {
	for _, id := range s.node.Voters() {
		names = append(names, id.Name())
	}
	return names
}
