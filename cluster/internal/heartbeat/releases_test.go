package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestOnlyARunningOldServerStopsAStart(t *testing.T) {
	const old = `{"status": {"state": "Up", "session": 2, "keepFilesSession": 1}}`
	unknown := fmt.Errorf("asking: %w", peer.ErrUnknownRequest)

	for name, c := range map[string]struct {
		row        string
		answer     error
		isRejected bool
	}{
		"it runs":               {old, unknown, true},
		"it has stopped":        {old, os.ErrDeadlineExceeded, false},
		"it has not registered": {old, nil, false},
		"its row is a worker's": {`{"status": {"state": "Up", "session": 1, "worker": true}}`, unknown, false},
		"its row is damaged":    {`{"status"`, unknown, false},
	} {
		runRangesSite(t, func(s rangesSite) {
			s.update(func(tx *raftstore.Tx) error {
				tx.Put(schema.Nodes+"n2", []byte(c.row))
				return nil
			})

			ask := func(context.Context, string, netip.AddrPort) error { return c.answer }
			err := CheckServers(s.Context(), s.store, "n1", ask)

			namesIt := errors.Is(err, raftstore.ErrVersion) && strings.Contains(err.Error(), "server n2 ")
			if namesIt != c.isRejected || !c.isRejected && err != nil {
				s.Errorf("%s: %v", name, err)
			}
		})
	}
}

// Without these marks, a node of the last release withholds features from the cluster.
//
// compat: v0.7.0
func TestServerKeepsItsMarksOnItsLease(t *testing.T) {
	runRangesSite(t, func(s rangesSite) {
		row := s.newRow("n1", dualPods, dualServices)
		expectMarks := func(lease raftstore.LeaseID) {
			for _, prefix := range []string{schema.Admitting, schema.RestrictingDNS} {
				if mark, err := s.store.Get(s.Context(), prefix+"n1"); err != nil || mark.Lease != lease {
					s.Errorf("%s is %+v: %v", prefix, mark, err)
				}
			}
		}

		session, err := row.Register(s.Context(), Registration{})
		if err != nil {
			s.Fatal(err)
		}
		expectMarks(session.Lease.ID)

		node, err := row.unguardedRows().Get(s.Context(), "n1")
		if status := node.Value.Status; err != nil || status.PoolsSession != 1 || status.KeepFilesSession != 1 {
			s.Errorf("the status is %+v: %v", status, err)
		}

		away, err := row.SetAway(s.Context(), session.Number)
		if err != nil {
			s.Fatal(err)
		}
		expectMarks(away.ID)
	})
}
