package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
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
