package rpc

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestMain(m *testing.M) { leak.Main(m) }

type testEndpoint struct {
	*Endpoint
	host *memnet.Host
	mu   sync.Mutex
	id   datadir.Identity
	got  []Request
}

func (e *testEndpoint) identity() datadir.Identity {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.id
}

func (e *testEndpoint) updateIdentity(f func(*datadir.Identity)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f(&e.id)
}

// listen opens an endpoint that echoes each request.
func listen(t *testing.T, n *memnet.Net, name string, mod func(*Config)) *testEndpoint {
	t.Helper()
	e := &testEndpoint{host: n.Host(name), id: datadir.Identity{ID: datadir.NodeID(name + "#0123456789abcdef")}}
	cfg := Config{
		Network: e.host, Listen: e.host.Addr().String() + ":7", Cluster: "c", Identity: e.identity,
		Addresses: func(id datadir.NodeID) []string { return []string{id.Name() + ":7"} },
		Timeout:   time.Second, RedialDelay: 100 * time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		Handle: func(c Request, reply func(Status, []byte)) {
			e.mu.Lock()
			e.got = append(e.got, c)
			e.mu.Unlock()

			switch c.Kind {
			case 1:
				reply(OK, c.Body)
			case 2:
				reply(NotLeader, nil)
			case 3:
				reply(Refused, []byte("no"))
			}
		},
	}

	if mod != nil {
		mod(&cfg)
	}

	m, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}

	e.Endpoint = m
	t.Cleanup(m.Close)

	m.Serve()
	return e
}

func callAndWait(l *Client, kind byte, body []byte) ([]byte, error) {
	type answer struct {
		b   []byte
		err error
	}
	ch := make(chan answer, 1)
	l.Call(kind, body, func(b []byte, err error) { ch <- answer{b, err} })
	a := <-ch
	return a.b, a.err
}

func withVirtualNetwork(t *testing.T, f func(t *testing.T, n *memnet.Net)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1, Link: memnet.Link{Latency: time.Millisecond}})
		t.Cleanup(func() { _ = n.Close() })
		f(t, n)
	})
}

func TestCalls(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		a, b := listen(t, n, "a", nil), listen(t, n, "b", nil)
		bid := b.identity().ID
		if out, err := callAndWait(a.ClientFor(bid), 1, []byte("hello")); err != nil || string(out) != "hello" {
			t.Errorf("%q, %v", out, err)
		}
		if first := a.ClientFor(bid); first != a.ClientFor(bid) || a.ClientAt("b:7") == a.ClientFor(bid) {
			t.Error("links are not shared")
		}

		if _, err := callAndWait(a.ClientFor(bid), 2, nil); !errors.Is(err, ErrNotLeader) {
			t.Error(err)
		}

		var no *RefusedError
		if _, err := callAndWait(a.ClientFor(bid), 3, nil); !errors.As(err, &no) || no.Reason != "no" {
			t.Error(err)
		}
		if out, err := callAndWait(a.ClientAt("b:7"), 1, make([]byte, 3<<20)); err != nil || len(out) != 3<<20 {
			t.Error(len(out), err)
		}

		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				want := fmt.Sprint(i)
				if out, err := callAndWait(a.ClientFor(bid), 1, []byte(want)); err != nil || string(out) != want {
					t.Errorf("%q, %v", out, err)
				}
			})
		}

		wg.Wait()
		if a.PeerAddress(bid) != b.Addr().String() || b.PeerAddress(a.identity().ID) != a.Addr().String() {
			t.Error("they did not tell each other where they are")
		}

		for i := range b.got {
			if b.got[i].From != a.identity().ID {
				t.Error(b.got[i].From)
			}
		}
	})
}

// A call whose connection ends is answered, once, and the next one makes another connection.
func TestConnectionLost(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		a, b := listen(t, n, "a", nil), listen(t, n, "b", nil)
		id := b.identity().ID
		lost := make(chan error, 1)
		a.ClientFor(id).Call(9, nil, func(_ []byte, err error) { lost <- err }) // is not answered
		synctest.Wait()
		time.Sleep(10 * time.Millisecond)
		b.Disconnect()
		if err := <-lost; !errors.Is(err, ErrConnectionLost) {
			t.Error(err)
		}

		if _, err := callAndWait(a.ClientFor(id), 1, nil); !errors.Is(err, ErrConnectionLost) {
			t.Error(err)
		}

		b.Close()
		again := listen(t, n, "b", nil)
		time.Sleep(200 * time.Millisecond)
		if out, err := callAndWait(a.ClientFor(again.identity().ID), 1, []byte("x")); err != nil || string(out) != "x" {
			t.Error(err)
		}

		// A peer that does not reply is dropped.
		n.Cut("b", "a")
		a.ClientFor(id).Call(1, nil, func(_ []byte, err error) { lost <- err })
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			a.PruneClients(time.Now())
		}

		select {
		case err := <-lost:
			if !errors.Is(err, ErrConnectionLost) {
				t.Error(err)
			}
		default:
			t.Error("a silent peer is waited for")
		}

		// So is one with more than maxPending unanswered calls.
		n.Heal()
		time.Sleep(time.Second)

		done := make(chan error, 3*maxPending)
		for range 2 * maxPending {
			a.ClientFor(id).Call(9, nil, func(_ []byte, err error) { done <- err })
		}

		a.Close()
		for range 2 * maxPending {
			if err := <-done; err == nil {
				t.Error("answered")
			}
		}
	})
}

func TestHelloRefuses(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		a, b := listen(t, n, "a", nil), listen(t, n, "b", nil)
		other := listen(t, n, "other", func(c *Config) { c.Cluster = "d" })
		var no *RefusedError

		dial := func(from *testEndpoint, purpose byte, to datadir.NodeID, addr string) error {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			c, err := from.dialAddress(ctx, purpose, to, addr)
			if err == nil {
				_ = c.Close()
			}
			return err
		}

		one, two := datadir.ClusterID{1}, datadir.ClusterID{2}
		err := dial(a, purposeCall, "", "other:7")
		if !errors.As(err, &no) || !errors.Is(err, ErrCluster) || !errors.Is(a.RecentRefusal(), ErrCluster) {
			t.Errorf("another name: %v", err)
		}

		if err := dial(a, purposeCall, "b#ffffffffffffffff", "b:7"); !errors.As(err, &no) {
			t.Errorf("another node: %v", err)
		}
		if err := dial(a, purposeRaft, b.identity().ID, "b:7"); !errors.As(err, &no) {
			t.Errorf("Raft without a cluster: %v", err)
		}

		a.updateIdentity(func(i *datadir.Identity) { i.Cluster = one })
		if err := dial(a, purposeCall, b.identity().ID, "b:7"); err != nil {
			t.Errorf("one without a cluster: %v", err)
		}
		if err := dial(a, purposeRaft, b.identity().ID, "b:7"); !errors.As(err, &no) {
			t.Errorf("Raft with one without a cluster: %v", err)
		}

		b.updateIdentity(func(i *datadir.Identity) { i.Cluster = two })
		if err := dial(a, purposeCall, b.identity().ID, "b:7"); !errors.As(err, &no) {
			t.Errorf("another cluster: %v", err)
		}

		b.updateIdentity(func(i *datadir.Identity) { i.Cluster = one })
		if err := dial(a, purposeRaft, b.identity().ID, "b:7"); err != nil {
			t.Errorf("Raft: %v", err)
		}

		strict := listen(t, n, "strict", func(c *Config) { c.MayVote = func(name string) bool { return name == "b" } })
		strict.updateIdentity(func(i *datadir.Identity) { i.Cluster = one })
		for _, from := range []*testEndpoint{a, b} {
			raft := dial(from, purposeRaft, strict.identity().ID, "strict:7")
			call := dial(from, purposeCall, strict.identity().ID, "strict:7")
			if errors.Is(raft, ErrDenied) != (from == a) || from == b && raft != nil || call != nil {
				t.Errorf("%s and one that does not let it vote: %v, %v", from.identity().ID, raft, call)
			}
		}

		if mine, theirs := a.Refusals().Cluster, other.Refusals().Cluster; mine == 0 || theirs != 1 {
			t.Errorf("another cluster's was counted %d and %d times", mine, theirs)
		}
	})
}

// Raft's connections carry node IDs, and go to the node that is meant.
func TestRaftStream(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		a, b := listen(t, n, "a", nil), listen(t, n, "b", nil)
		for _, e := range []*testEndpoint{a, b} {
			e.updateIdentity(func(i *datadir.Identity) { i.Cluster = datadir.ClusterID{1} })
		}

		if got := b.RaftStreamLayer().Addr().String(); got != string(b.identity().ID) {
			t.Error(got)
		}

		accepted := make(chan net.Conn, 1)
		go func() {
			c, err := b.RaftStreamLayer().Accept()
			if err != nil {
				t.Error(err)
			}
			accepted <- c
		}()

		c, err := a.RaftStreamLayer().Dial(raft.ServerAddress(b.identity().ID), time.Second)
		if err != nil {
			t.Fatal(err)
		}

		peer := <-accepted
		go func() { _, _ = c.Write([]byte("x")) }()

		var buf [1]byte
		if _, err := io.ReadFull(peer, buf[:]); err != nil || buf[0] != 'x' {
			t.Error(err)
		}

		if a.Connections() != 1 || b.Connections() != 1 {
			t.Error(a.Connections(), b.Connections())
		}

		b.Disconnect()
		if _, err := peer.Read(buf[:]); err == nil {
			t.Error("a connection outlives the cut")
		}

		closed := make(chan struct{})
		go func() { b.Close(); close(closed) }()
		synctest.Wait()

		select {
		case <-closed:
			t.Error("Close did not wait for a connection that was accepted")
		default:
		}

		_ = peer.Close()
		<-closed
		if _, err := a.RaftStreamLayer().Dial("b#ffffffffffffffff", time.Second); err == nil {
			t.Error("another node was reached")
		}

		_ = b.RaftStreamLayer().Close()
		if _, err := b.RaftStreamLayer().Accept(); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
}

// Connections that send no hello are limited, and do not lock out nodes.
func TestUnidentifiedConnectionLimit(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		a, b := listen(t, n, "a", nil), listen(t, n, "b", nil)
		x := n.Host("x")
		for range 3 * maxUnidentified {
			c, err := x.DialContext(context.Background(), "tcp", "b:7")
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
		}

		time.Sleep(10 * time.Millisecond)
		if got := b.Connections(); got != maxUnidentified {
			t.Errorf("%d connections are open", got)
		}
		if _, err := callAndWait(a.ClientFor(b.identity().ID), 1, nil); err != nil {
			t.Error(err)
		}

		time.Sleep(2 * helloTimeout)
		if got := b.Connections(); got != 1 {
			t.Errorf("%d connections are open", got)
		}

		b.mu.Lock()
		defer b.mu.Unlock()

		if len(b.unidentified) != 0 {
			t.Errorf("%d are remembered", len(b.unidentified))
		}
	})
}

// Client certificates are always required and verified, whatever the Config says.
func TestMutual(t *testing.T) {
	for auth := range tls.RequireAndVerifyClientCert + 1 {
		weak := &tls.Config{ClientAuth: auth}
		all := map[string]*tls.Config{"itself": certs.Mutual(weak)}
		by := certs.Mutual(&tls.Config{
			GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return weak, nil },
		})

		chosen, err := by.GetConfigForClient(nil)
		if err != nil {
			t.Fatal(err)
		}

		all["chosen"] = chosen
		for name, c := range all {
			if c.ClientAuth != tls.RequireAndVerifyClientCert {
				t.Errorf("%s: %v was left as %v", name, auth, c.ClientAuth)
			}
		}

		if weak.ClientAuth != auth {
			t.Error("the caller's Config was changed")
		}
	}
}

// exchangeRawBytes sends raw bytes to an endpoint and returns its reply.
func exchangeRawBytes(t *testing.T, say []byte) []byte {
	t.Helper()
	var out []byte
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		b := listen(t, n, "b", nil)
		c, err := n.Host("x").DialContext(context.Background(), "tcp", "b:7")
		if err != nil {
			t.Fatal(err)
		}

		_ = c.SetDeadline(time.Now().Add(time.Minute))
		_, _ = c.Write(say)
		if cw, ok := c.(interface{ CloseWrite() error }); ok {
			_ = cw.CloseWrite()
		}

		out, _ = io.ReadAll(c)
		_ = c.Close()
		b.Close()
	})

	return out
}

func rawHello(low, high uint16, name string) []byte {
	h := hello{clusterName: name, id: "x#0123456789abcdef", addr: "x:7"}
	body := h.encodeBody()
	b := append([]byte{purposeCall}, magic...)
	b = append(b, byte(low), byte(low>>8), byte(high), byte(high>>8), byte(len(body)), byte(len(body)>>8))
	return append(b, body...)
}

func TestMalformedHello(t *testing.T) {
	if out := exchangeRawBytes(t, []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")); len(out) > 0 {
		t.Errorf("a stranger is told %q", out)
	}
	if out := exchangeRawBytes(t, rawHello(7, 9, "c")); len(out) == 0 || out[0] != helloVersion {
		t.Errorf("a newer version is told %q", out)
	}
	if err := error(&RefusedError{code: helloVersion}); !errors.Is(err, ErrVersion) || errors.Is(err, ErrCluster) {
		t.Error("that is not ErrVersion")
	}

	if out := exchangeRawBytes(t, rawHello(1, 9, "c")); len(out) == 0 || out[0] != helloOK {
		t.Errorf("one that speaks ours too is told %q", out)
	}

	// An oversized frame, and an unsolicited response.
	for _, bad := range [][]byte{
		{0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0, 0, 0, 0, 0, 0},
		encodeFrame(kindReply, 1, []byte{0}),
	} {
		if out := exchangeRawBytes(t, append(rawHello(1, 1, "c"), bad...)); bytes.Contains(out, []byte("panic")) {
			t.Error(out)
		}
	}
}

func FuzzHello(f *testing.F) {
	f.Add(rawHello(1, 1, "c"))
	f.Add(append(rawHello(1, 1, "c"), encodeFrame(1, 1, []byte("body"))...))
	f.Fuzz(func(t *testing.T, b []byte) { exchangeRawBytes(t, b) })
}
