package proxy

import (
	"context"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

func TestProxyFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		vip := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 96, 0, byte(i)}) }
		services := watchtest.NewSource(nil, func(i, n int) clusterparts.Service {
			s := namedService(watchtest.Key(i), vip(i).String())
			s.Ports[0].Port = uint16(max(n, 0)) // 0 is refused
			return s
		})

		p, f := openFake(t, Config{})
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{services},
			Follow:  func(ctx context.Context) error { return p.Follow(ctx, services.Watch) },
			Has: func(_, i int) (n int, have bool) {
				f.mu.Lock()
				defer f.mu.Unlock()

				for k := range f.have {
					if k.addr.Addr() == vip(i) {
						if have {
							t.Errorf("service %d has two ports", i)
						}
						n, have = int(k.addr.Port()), true
					}
				}

				return n, have
			},
			Synced: func() bool { return p.Stats().Synced },
			Bad:    -1,
		}
	})
}

func TestDialerFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		services := watchtest.NewSource(nil, func(i, n int) clusterparts.Service {
			s := clusterparts.Service{
				Namespace:   "d",
				Name:        watchtest.Key(i),
				Headless:    true,
				Annotations: clusterparts.Labels{"n": strconv.Itoa(n)},
			}
			if n < 0 {
				s.Affinity = time.Millisecond
			}

			return s
		})

		d := newDialer(t, DialerConfig{})
		in := clusterparts.In(services.Watch, d.SetService, d.DeleteService)
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{services},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, d.Sync, in) },
			Has: func(_, i int) (int, bool) {
				d.mu.RLock()
				defer d.mu.RUnlock()
				s := d.services["d/"+watchtest.Key(i)]
				if s == nil {
					return 0, false
				}
				n, err := strconv.Atoi(s.service.Annotations["n"])
				return n, err == nil
			},
			Synced: func() bool {
				select {
				case <-d.synced:
					return true
				default:
					return false
				}
			},
			Bad: -1,
		}
	})
}
