package main

import (
	"context"
	"io"
	"log"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// memberlistNode is memberlist with our preset's timings, used as documented: it joins through a seed, and retries
// every second.
type memberlistNode struct {
	*memberlist.Memberlist
	meta *metaDelegate
	stop func()
}

func openMemberlist(h *host, name string, seeds []string, value string, failed func(string)) (member, error) {
	cfg, err := memberlistConfig(h, name)
	if err != nil {
		return nil, err
	}

	told := &metaDelegate{value: value}
	cfg.Delegate = told
	if failed != nil {
		cfg.Events = leaveDelegate(failed)
	}

	m, err := memberlist.Create(cfg)
	if err != nil {
		return nil, err
	}

	return memberlistNode{m, told, keepJoining(func() bool {
		_, err := m.Join(seeds)
		return err == nil && m.NumMembers() > 1
	})}, nil
}

// memberlistConfig is memberlist's configuration for a host.
func memberlistConfig(h *host, name string) (*memberlist.Config, error) {
	t, err := newMemoryTransport(h)
	if err != nil {
		return nil, err
	}

	cfg := memberlist.DefaultLANConfig()
	cfg.Name, cfg.Transport = name, t
	cfg.BindAddr, cfg.BindPort, cfg.AdvertisePort = h.Addr().String(), 7946, 7946
	cfg.ProbeInterval = 500 * time.Millisecond
	cfg.ProbeTimeout = 200 * time.Millisecond
	cfg.GossipInterval = 100 * time.Millisecond
	cfg.Logger = log.New(io.Discard, "", 0)
	return cfg, nil
}

// keepJoining calls join every second until it succeeds. stop cancels the retries and waits for them.
func keepJoining(join func() bool) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for !join() && ctx.Err() == nil {
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
	}()

	return func() {
		cancel()
		<-done
	}
}

// leaveDelegate receives memberlist's leave events. In the scenarios that use it, all of them are failures.
type leaveDelegate func(name string)

func (leaveDelegate) NotifyJoin(*memberlist.Node)      {}
func (leaveDelegate) NotifyUpdate(*memberlist.Node)    {}
func (f leaveDelegate) NotifyLeave(n *memberlist.Node) { f(n.Name) }

func (m memberlistNode) aliveCount() int { return m.NumMembers() }

func (m memberlistNode) hasValue(name, value string) bool {
	for _, n := range m.Members() {
		if n.Name == name {
			return string(n.Meta) == value
		}
	}
	return false
}

func (m memberlistNode) advertise(value string) error {
	m.meta.set(value)
	return m.UpdateNode(10 * time.Second)
}

func (m memberlistNode) leave() error {
	m.stop()
	if err := m.Leave(10 * time.Second); err != nil {
		return err
	}
	time.Sleep(time.Second) // as serf does, to let the leave propagate
	return m.Shutdown()
}

func (m memberlistNode) shutDown() {
	_ = m.Shutdown()
	m.stop()
}

// metaDelegate is a Delegate that advertises one value.
type metaDelegate struct {
	mu    sync.Mutex
	value string
}

func (m *metaDelegate) set(value string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.value = value
}

func (m *metaDelegate) NodeMeta(int) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return []byte(m.value)
}

func (*metaDelegate) NotifyMsg([]byte)                {}
func (*metaDelegate) GetBroadcasts(int, int) [][]byte { return nil }
func (*metaDelegate) LocalState(bool) []byte          { return nil }
func (*metaDelegate) MergeRemoteState([]byte, bool)   {}

// memoryTransport is memberlist's transport on a host in memory.
type memoryTransport struct {
	host    *host
	tcp     net.Listener
	udp     net.PacketConn
	packets chan *memberlist.Packet
	streams chan net.Conn
	ended   chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
}

func newMemoryTransport(h *host) (*memoryTransport, error) {
	w := &memoryTransport{
		host:    h,
		packets: make(chan *memberlist.Packet),
		streams: make(chan net.Conn),
		ended:   make(chan struct{}),
	}

	addr := h.Addr().String() + ":7946"
	var err error

	w.tcp, err = h.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, err
	}

	w.udp, err = h.ListenPacket(context.Background(), "udp", addr)
	if err != nil {
		return nil, err
	}

	w.wg.Go(func() {
		for {
			c, err := w.tcp.Accept()
			if err != nil {
				return
			}
			select {
			case w.streams <- c:
			case <-w.ended:
				_ = c.Close()
			}
		}
	})

	w.wg.Go(func() {
		for {
			b := make([]byte, 64<<10)
			n, from, err := w.udp.ReadFrom(b)
			if err != nil {
				return
			}
			select {
			case w.packets <- &memberlist.Packet{Buf: b[:n:n], From: from, Timestamp: time.Now()}:
			case <-w.ended:
			}
		}
	})

	return w, nil
}

func (w *memoryTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return w.host.Addr().AsSlice(), 7946, nil
}

func (w *memoryTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := net.ResolveUDPAddr("udp", addr)
	if err == nil {
		_, err = w.udp.WriteTo(b, to)
	}
	return time.Now(), err
}

func (w *memoryTransport) DialTimeout(addr string, d time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return w.host.DialContext(ctx, "tcp", addr)
}

func (w *memoryTransport) PacketCh() <-chan *memberlist.Packet { return w.packets }
func (w *memoryTransport) StreamCh() <-chan net.Conn           { return w.streams }

func (w *memoryTransport) Shutdown() error {
	w.once.Do(func() {
		close(w.ended)
		_ = w.tcp.Close()
		_ = w.udp.Close()
	})
	w.wg.Wait()
	return nil
}
