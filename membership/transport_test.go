package membership_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// packetMeter calls measure with the length of each outgoing packet.
type packetMeter struct {
	clusterparts.Network
	net.PacketConn
	measure func(int)
}

func (p packetMeter) ListenPacket(ctx context.Context, network, addr string) (_ net.PacketConn, err error) {
	p.PacketConn, err = p.Network.ListenPacket(ctx, network, addr)
	return p, err
}

func (p packetMeter) WriteTo(b []byte, to net.Addr) (int, error) {
	p.measure(len(b))
	return p.PacketConn.WriteTo(b, to)
}

// The receive buffer relies on this limit. memberlist adds its checksum of 5 bytes to a full packet.
func TestPacketSizeLimit(t *testing.T) {
	var filled atomic.Bool
	measure := func(n int) {
		filled.CompareAndSwap(false, n > 1350)
		if n > 1405 {
			t.Errorf("a packet of %d bytes", n)
		}
	}

	simulate(t, 1, lan, func(c *cluster) {
		c.enableTLS()
		for i := range 3 {
			c.open(strings.Repeat("a.", 62)+nodeName(i), nodeName(i), c.seeds(1), withKeyring(make([]byte, 32)),
				func(cfg *membership.Config) {
					cfg.Cluster, cfg.Network = strings.Repeat("c", 63), packetMeter{
						Network: cfg.Network,
						measure: measure,
					}
					cfg.Attributes.Annotations = map[string]string{"a": strings.Repeat("x", 870)}
				})
		}

		c.within(5*time.Second, "joined", c.converged)
		for size := 0; size <= membership.MaxMessage; size += 50 {
			c.must(c.nodes[0].Publish("", make([]byte, size)))
		}

		c.nodes[2].crash()
		c.within(10*time.Second, "crash", c.allSee(c.nodes[2].name, membership.Failed))
	})

	if !filled.Load() {
		t.Error("no packet came near the limit")
	}
}
