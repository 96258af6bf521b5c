package heartbeat

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// CheckServers returns a [schema.TooOldError] if another server runs a release that is too old. A row only tells what
// a server has last run, and its lease outlives a stop of the whole cluster. So the server itself is asked: ask makes a
// request that only the supported releases know, and gives up by itself. A server that does not answer stops nobody.
func CheckServers(
	ctx context.Context, store *raftstore.Store, self string,
	ask func(ctx context.Context, server string, addr netip.AddrPort) error,
) error {
	suspects := map[string]netip.AddrPort{}
	for row, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Nodes}, raftstore.Local()) {
		if err != nil {
			return err
		}

		var node state.NodeInfo
		_ = json.Unmarshal(row.Value, &node) // a damaged row is no running server's

		name, s := strings.TrimPrefix(row.Key, schema.Nodes), &node.Status
		mayRun := s.State == state.Starting || s.State == state.Up
		if name != self && !s.Worker && mayRun && s.KeepFilesSession != s.Session {
			suspects[name] = s.Addr
		}
	}

	asking, ctx := errgroup.WithContext(ctx)
	for name, addr := range suspects {
		asking.Go(func() error {
			err := ask(ctx, name, addr)
			if errors.Is(err, peer.ErrUnknownRequest) {
				return schema.TooOldError("the server " + name)
			}
			return nil
		})
	}

	return asking.Wait()
}
