package scenarios

import (
	"context"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestRegistryLearnsWhatAClientMayWrite(t *testing.T) {
	withClients(t, func(s *site, admin, dev, viewer *remote.Client) {
		expectResults := func() {
			results := map[*remote.Client]error{admin: nil, dev: raftstore.ErrDenied, viewer: raftstore.ErrDenied}
			for client, want := range results {
				_, err := client.Session("a/p").Snapshot(s.ctx, "saved:1", session.SnapshotOptions{})
				expectError(s.t, "a snapshot", err, want)
			}
		}

		s.nodes["n1"].Internals().SetSnapshotReceiver(func(_ context.Context, q snapshots.Request) (string, error) {
			return q.Name, q.MayPut("/tags/" + q.Name)
		})
		expectResults()
	})
}
