package membership

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

// TestWatchContract runs the watch conformance test on a member that is fed updates about other members.
func TestWatchContract(t *testing.T) {
	open := func(t *testing.T, network clusterparts.Network, listen string) watchtest.Producing[Member] {
		// Finding seeds always fails, so Synced is sent only when the test asks for it.
		noSeeds := func(context.Context) ([]string, error) { return nil, errors.New("no seeds") }
		m, err := Open(Config{Name: "self", Cluster: "test", Listen: listen, Network: network, SeedsFunc: noSeeds})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })

		boot := newBoot(time.Now())
		key := func(i int) string { return fmt.Sprintf("n%02d", i) }
		rev := uint64(0)

		locked := func(f func()) {
			m.mu.Lock()
			defer m.mu.Unlock()
			f()
		}

		return watchtest.Producing[Member]{
			Watch: clusterparts.Map(m.Watch, func(x Member) (Member, bool) { return x, x.Name != "self" }),
			Key:   key,
			N:     func(x Member) int { return int(x.Attributes.Resources["n"]) },
			Set: func(i, n int) {
				locked(func() {
					rev++
					wire, now := wireName(key(i), boot), time.Now()
					raw, _ := Attributes{Resources: map[string]int64{"n": int64(n)}}.encodeLimited(1000)
					m.view.applyNodeUpdate(wire, nodeUpdate{
						swim: swimUp,
						addr: m.node.Load().advertise,
						meta: nodeMeta{rev: rev, hash: hashAttributes(raw)},
					}, now)

					m.view.applyAttributes(attributeRecord{wire, rev, raw}, now)
					m.publishChanges(map[string]bool{key(i): true}, now)
				})
			},
			Delete: func(i int) {
				locked(func() {
					if b := m.view.currentBoot(key(i)); b != nil {
						b.swim, b.since = swimDown, time.Now().Add(-2*m.cfg.ReapAfter)
						m.view.reapExpired(time.Now())
						m.publishChanges(map[string]bool{key(i): true}, time.Now())
					}
				})
			},
			Sync: func() {
				locked(func() { m.joined = true; m.publishChanges(nil, time.Now()) })
			},
			Close: func() { m.Close() },
		}
	}

	t.Run("real", func(t *testing.T) {
		watchtest.Producer(t, func(t *testing.T) watchtest.Producing[Member] { return open(t, nil, "") })
	})

	t.Run("virtual", func(t *testing.T) {
		watchtest.ProducerVirtual(t, func(t *testing.T) watchtest.Producing[Member] {
			h := memnet.New(memnet.Config{}).Host("self")
			return open(t, h, h.Addr().String()+":7946")
		})
	})
}
