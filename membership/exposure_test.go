package membership_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// foreignNetwork hides that a network is simulated. It binds the addresses in binds, by protocol, in place of those
// that it is asked for.
type foreignNetwork struct {
	clusterparts.Network
	binds map[string]string
}

func (n foreignNetwork) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	if other, ok := n.binds[network]; ok {
		addr = other
	}
	return n.Network.Listen(ctx, network, addr)
}

func (n foreignNetwork) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	if other, ok := n.binds[network]; ok {
		addr = other
	}
	return n.Network.ListenPacket(ctx, network, addr)
}

func isFieldErrorWith(err error, words ...string) bool {
	var field *clusterparts.FieldError
	if !errors.As(err, &field) {
		return false
	}

	for _, word := range words {
		if !strings.Contains(field.Error(), word) {
			return false
		}
	}
	return true
}

func TestPortBeyondLoopbackNeedsCredentials(t *testing.T) {
	key, plain := make([]byte, 16), membership.Plaintext()
	simulate(t, 1, lan, func(c *cluster) {
		ca := newAuthority(c.t)
		for name, row := range map[string]struct {
			cfg   membership.Config
			opens bool
		}{
			"nothing":            {membership.Config{}, false},
			"a wildcard":         {membership.Config{Listen: ":7946"}, false},
			"a host name":        {membership.Config{Listen: "a:7946"}, false},
			"plain text":         {membership.Config{Keys: [][]byte{plain}}, false},
			"a key, plain text":  {membership.Config{Keys: [][]byte{key, plain}}, false},
			"a key":              {membership.Config{Keys: [][]byte{key}}, true},
			"a CA":               {membership.Config{TLS: ca.tls("a", time.Hour)}, true},
			"a CA, plain text":   {membership.Config{TLS: ca.tls("a", time.Hour), Keys: [][]byte{plain}}, true},
			"Insecure, by name":  {membership.Config{Insecure: true}, true},
			"Insecure, wildcard": {membership.Config{Insecure: true, Listen: ":7946"}, true},
		} {
			cfg := row.cfg
			cfg.Name, cfg.Cluster, cfg.Dir = "a", "test", filepath.Join(c.t.TempDir(), "gossip")
			cfg.Network = foreignNetwork{Network: c.net.Host("a")}
			if cfg.Listen == "" {
				cfg.Listen = c.addr("a")
			}

			m, err := membership.Open(cfg)
			if err == nil {
				c.must(m.Close())
			}

			_, dirErr := os.Stat(cfg.Dir)
			isRejected := isFieldErrorWith(err, "TLS", "Keys", "LoadSecret", "Insecure") && dirErr != nil
			if row.opens && err != nil || !row.opens && !isRejected {
				c.t.Errorf("%s: %v; the directory: %v", name, err, dirErr)
			}
		}
	})
}

func TestNetworkThatBindsBeyondLoopbackNeedsCredentials(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		network := foreignNetwork{c.net.Host("a"), map[string]string{"tcp": c.addr("a"), "udp": c.addr("a")}}
		_, err := membership.Open(membership.Config{Name: "a", Cluster: "test", Network: network})
		if !isFieldErrorWith(err, "Insecure", c.addr("a")) {
			c.t.Fatalf("Open returned %v", err)
		}

		c.open("a", "a", nil) // both sockets are free again
	})
}

func TestKeyStepCannotOpenThePort(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = withKeyring(make([]byte, 16))
		lax := c.open(nodeName(0), nodeName(0), nil)
		strict := c.open("strict", "strict", c.seeds(1), func(cfg *membership.Config) {
			cfg.Network, cfg.Insecure = foreignNetwork{Network: cfg.Network}, false
		})
		c.within(time.Second, "joined", c.converged)

		err := strict.AddKey(c.t.Context(), membership.Plaintext())
		if !errors.Is(err, membership.ErrKey) || !isFieldErrorWith(err, "Insecure") || lax.Stats().AcceptsPlaintext {
			c.t.Errorf("the member's own step returned %v", err)
		}

		err = lax.AddKey(c.t.Context(), membership.Plaintext())
		if !errors.As(err, new(*membership.MissingError)) || strict.Stats().AcceptsPlaintext {
			c.t.Errorf("another member's step returned %v", err)
		}
	})
}

// packetTap calls inspect with each outgoing packet.
type packetTap struct {
	clusterparts.Network
	net.PacketConn
	inspect func([]byte)
}

func (p packetTap) ListenPacket(ctx context.Context, network, addr string) (_ net.PacketConn, err error) {
	p.PacketConn, err = p.Network.ListenPacket(ctx, network, addr)
	return p, err
}

func (p packetTap) WriteTo(b []byte, to net.Addr) (int, error) {
	p.inspect(b)
	return p.PacketConn.WriteTo(b, to)
}

// countPlainData makes a member count its packets, and its writes to outbound streams, that have the word PRIVATE.
func countPlainData(count *atomic.Int32) func(*membership.Config) {
	inspect := func(b []byte) {
		if bytes.Contains(b, []byte("PRIVATE")) {
			count.Add(1)
		}
	}

	return func(cfg *membership.Config) {
		cfg.Network = packetTap{Network: wiretap{Network: cfg.Network, inspect: inspect}, inspect: inspect}
	}
}

func TestCAWithoutKeysSendsNoDataInPlainText(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		var plain atomic.Int32
		c.enableTLS()
		for i := range 4 {
			c.open(nodeName(i), nodeName(i), c.seeds(1), countPlainData(&plain), func(cfg *membership.Config) {
				cfg.Attributes.Annotations = map[string]string{"first": "PRIVATE"}
			})
		}
		c.within(2*time.Second, "joined", c.converged)

		ctx, a := c.t.Context(), c.nodes[0]
		c.must(a.Set(func(a *membership.Attributes) { a.Annotations["second"] = "PRIVATE" }))
		c.within(time.Second, "the change", c.converged)

		c.nodes[1].Answer("echo", func(_ context.Context, _ string, data []byte) ([]byte, error) { return data, nil })
		for _, err := range a.QueryMembers(ctx, []string{nodeName(1)}, "echo", []byte("PRIVATE")) {
			c.must(err)
		}

		if err := a.Publish("topic", []byte("PRIVATE")); !isFieldErrorWith(err, "Keys", "Plaintext") {
			c.t.Errorf("Publish returned %v", err)
		}

		key := make([]byte, 16)
		c.must(a.AddKey(ctx, key))
		c.must(a.UseKey(ctx, key))
		c.must(a.Publish("topic", []byte("PRIVATE")))

		time.Sleep(5 * time.Second)
		if n := plain.Load(); n > 0 {
			c.t.Errorf("%d packets have data in plain text", n)
		}
	})
}

// The member that has chosen plain text also stands for one of the last release.
func TestCAWithChosenPlaintextPublishesToAll(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.enableTLS()
		chosen := c.open(nodeName(0), nodeName(0), nil, withKeyring(membership.Plaintext()))
		other := c.open("other", "other", c.seeds(1))
		c.within(time.Second, "joined", c.converged)

		for _, n := range c.nodes {
			c.must(n.Set(func(a *membership.Attributes) { a.Cordoned = true }))
			c.within(time.Second, "the change", c.converged)
		}

		ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
		defer cancel()

		time.AfterFunc(time.Second, func() { c.must(chosen.Publish("topic", []byte("text"))) })
		for _, err := range other.Subscribe(ctx, "topic") {
			c.must(err)
			break
		}
	})
}
