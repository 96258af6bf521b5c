package proxy

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// If a client resets its connection while no endpoint answers, its resources are freed long before all endpoints are
// tried.
func TestUserspaceClientResets(t *testing.T) {
	l := newLab(t, 0)
	l.node.Addr("lo", "10.96.0.1/32")
	l.client.SetSysctl("net.ipv4.ip_forward", "0")
	p := openUser(t, Config{Network: l.node})

	var es []clusterparts.Endpoint
	for i := range 40 { // routed to the client host, which drops their packets
		es = append(es, endpoint(netip.AddrFrom4([4]byte{10, 200, 0, byte(i + 1)}).String()))
	}

	l.set(p, web(es...))
	for range 20 {
		c, err := l.client.DialContext(t.Context(), "tcp", vip4)
		if err != nil {
			t.Fatal(err)
		}
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	}

	for end := time.Now().Add(40 * dialTimeout / 4); p.Stats().Accepted < 20 ||
		p.Stats().Connections > 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d connections are still open", p.Stats().Connections)
		}
	}

	if s := p.Stats(); s.Failed != 20 {
		t.Errorf("stats %+v", s)
	}
}

// What UDP clients send while Admit decides is bounded in bytes.
func TestUserspaceUDPWaiting(t *testing.T) {
	l := newLab(t, 1)
	l.node.Addr("lo", "10.96.0.1/32")

	decide := make(chan struct{})
	p := openUser(t, Config{Network: l.node, Admit: func(ctx context.Context, _ Flow) error {
		select {
		case <-decide:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}})

	l.set(p, web(l.endpoints...))
	c := dialUDP(t, l.client, "10.96.0.1:53")
	packet := make([]byte, 60_000)
	for p.Stats().Dropped == 0 {
		c.Write(packet)
		time.Sleep(time.Millisecond)
		if t.Context().Err() != nil {
			return
		}
	}

	k := p.plane.(*userspacePlane)
	k.mu.Lock()
	defer k.mu.Unlock()

	for _, e := range k.listeners {
		if e.udp == nil {
			continue
		}

		e.udp.mu.Lock()
		defer e.udp.mu.Unlock()

		for _, s := range e.udp.sessions {
			if n := len(s.out); n != 2 {
				t.Errorf("%d packets of 60,000 bytes wait, want 2", n)
			}
		}
	}

	close(decide)
}
