package announce_test

import (
	"context"
	"net/netip"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/announce"
)

// Run this on every node. The leader answers for the address, and another node takes over if the leader fails.
func Example() {
	agent := func(ctx context.Context, store *raftstore.Store, addr netip.Addr) error {
		a, err := announce.Open(announce.Config{})
		if err != nil {
			return err
		}
		defer a.Close()

		return store.Lead(ctx, "/announce/"+addr.String(), nil, func(ctx context.Context, _ *raftstore.Held) error {
			defer a.Set(context.WithoutCancel(ctx), nil)
			if err := a.Set(ctx, []netip.Addr{addr}); err != nil {
				return err
			}

			select {
			case <-ctx.Done(): // leadership was lost, or the program is exiting
				return nil
			case <-a.Done():
				return a.Err()
			}
		})
	}

	_ = agent
	// Output:
}
