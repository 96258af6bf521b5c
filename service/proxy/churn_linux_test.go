package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// applyRandomChange changes random services at random.
func applyRandomChange(ctx context.Context, r *rand.Rand, p *Proxy, have map[string]clusterparts.Service) error {
	s := randomService(r, r.IntN(40))
	if r.IntN(5) == 0 {
		delete(have, s.Key())
		return p.Delete(ctx, s.Key())
	}
	have[s.Key()] = s
	return p.Set(ctx, s)
}

// A process is killed during random changes. Its successor reconciles the table and makes more changes. The table must
// always match the services.
func TestKernelRandom(t *testing.T) {
	nstest.RequireNetfilter(t)
	cfg := nodeConfig("node-0", "zone-1")
	if ns := os.Getenv("PROXY_RANDOM"); ns != "" {
		cfg.NetNS = ns
		p, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}

		r, have := rand.New(rand.NewPCG(5, slices.Collect(scale.Seeds(t, 1))[0])), map[string]clusterparts.Service{}
		if err := p.Apply(t.Context(), nil); err != nil {
			t.Fatal(err)
		}

		fmt.Println("ready")
		for {
			if err := applyRandomChange(t.Context(), r, p, have); err != nil {
				t.Fatal(err)
			}
		}
	}

	nstest.Require(t)
	for seed := range scale.Seeds(t, 3) {
		r := rand.New(rand.NewPCG(6, seed))
		node := nstest.New(t).Router("node")
		child := exec.Command(os.Args[0], "-test.run=^TestKernelRandom$")
		child.Env = append(os.Environ(), fmt.Sprintf("PROXY_RANDOM=/proc/%d/fd/%s", os.Getpid(),
			node.Path()[strings.LastIndex(node.Path(), "/")+1:]))
		child.Env = append(child.Env, fmt.Sprint(scale.SeedEnv, "=", seed))
		child.Stderr = os.Stderr

		out, err := child.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}

		if err := child.Start(); err != nil {
			t.Fatal(err)
		}

		line := make([]byte, 6)
		if _, err := io.ReadFull(out, line); err != nil || string(line) != "ready\n" {
			t.Errorf("the child says %q, %v", line, err)
		}

		time.Sleep(time.Duration(100+r.IntN(200)) * time.Millisecond)
		child.Process.Kill()
		child.Wait()
		if t.Failed() {
			return
		}

		cfg.NetNS = node.Path()
		p, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}

		have := map[string]clusterparts.Service{}
		right := func(when string) {
			t.Helper()
			if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 {
				t.Fatalf("seed %d, %s: drift %v, %v", seed, when, d, err)
			}
		}

		for i := range 20 {
			s := randomService(r, i)
			have[s.Key()] = s
		}

		var all []clusterparts.Service
		for _, s := range have {
			all = append(all, s)
		}

		if err := p.Apply(t.Context(), all); err != nil {
			t.Fatal(err)
		}

		right("taken over")
		for i := range scaledDown(300) {
			if err := applyRandomChange(t.Context(), r, p, have); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if i%30 == 0 {
				right(fmt.Sprint("change ", i))
			}
		}

		right("at the end")
		if n := p.Stats().Repairs; n != 0 {
			t.Errorf("seed %d: %d repairs, though nobody else changed the table", seed, n)
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// longConns holds long-lived TCP connections to a dedicated echo service.
type longConns struct {
	*lab
	addrs [2]string
	conns []net.Conn
}

func (l *lab) newLongConns() *longConns {
	for i, pod := range l.pods {
		for _, a := range []netip.Addr{l.endpoints[i].Addr, l.endpoints6[i].Addr} {
			echo, err := pod.Listen(l.t.Context(), "tcp", netip.AddrPortFrom(a, port+1).String())
			if err != nil {
				l.t.Fatal(err)
			}

			var wg sync.WaitGroup
			wg.Go(func() {
				for {
					c, err := echo.Accept()
					if err != nil {
						return
					}
					wg.Go(func() {
						defer c.Close()
						io.Copy(c, c)
					})
				}
			})
			l.t.Cleanup(func() { echo.Close(); wg.Wait() })
		}
	}

	c := &longConns{lab: l, addrs: [2]string{"10.96.0.7:80", "[fd96::7]:80"}}
	l.t.Cleanup(func() {
		for _, conn := range c.conns {
			conn.Close()
		}
	})

	return c
}

// service returns the echo service with these endpoints.
func (c *longConns) service(es ...clusterparts.Endpoint) clusterparts.Service {
	s := web(es...)
	s.Name, s.VIPs, s.Ports = "lasting", []netip.Addr{
		netip.MustParseAddr("10.96.0.7"),
		netip.MustParseAddr("fd96::7"),
	}, s.Ports[:1]
	for _, slice := range s.Slices {
		slice.Ports = []clusterparts.EndpointPort{{Name: "http", Port: port + 1}}
	}
	return s
}

// connectMore opens another connection per family, up to a limit.
func (c *longConns) connectMore() {
	c.t.Helper()
	for _, a := range c.addrs {
		if len(c.conns) >= 60 {
			return
		}

		ctx, cancel := context.WithTimeout(c.t.Context(), labTimeout)
		conn, err := c.client.DialContext(ctx, "tcp", a)
		cancel()
		if err != nil {
			c.t.Fatal(err)
		}

		c.conns = append(c.conns, conn)
	}
}

// echoAll sends something on each connection, and waits for it to come back.
func (c *longConns) echoAll() {
	c.t.Helper()
	for i, conn := range c.conns {
		b := []byte{byte(i)}
		conn.SetDeadline(time.Now().Add(labTimeout))
		if _, err := conn.Write(b); err != nil {
			c.t.Fatalf("connection %d to %v: %v", i, conn.RemoteAddr(), err)
		}
		if _, err := io.ReadFull(conn, b); err != nil || b[0] != byte(i) {
			c.t.Fatalf("connection %d to %v: got %d, %v", i, conn.RemoteAddr(), b, err)
		}
	}
}

// A rolling replacement of all endpoints disturbs neither new connections, nor UDP clients, nor long-lived connections.
func TestKernelRollout(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{})
	both := func(i int) []clusterparts.Endpoint { return []clusterparts.Endpoint{l.endpoints[i], l.endpoints6[i]} }
	long := l.newLongConns()
	l.apply(p, web(both(0)...), long.service(both(0)...))
	tcp := l.probe(vip4, vip6)

	// A reply in flight is lost when a change deletes its flow, so the client asks again. The next change waits for
	// that answer: on a busy machine every reply is in flight for long enough to meet a change.
	var changing sync.RWMutex
	askAgain := func(c net.Conn) error {
		changing.RLock()
		defer changing.RUnlock()

		_, err := askUDP(t, c)
		return err
	}

	stop, asked := make(chan struct{}), new([2]atomic.Int64)
	var wg sync.WaitGroup
	for i, addr := range []string{"10.96.0.1:53", "[fd96::1]:53"} {
		lasting := dialUDP(t, l.client, addr)
		wg.Go(func() {
			for ; ; asked[i].Add(1) {
				select {
				case <-stop:
					return
				default:
				}

				c := lasting
				if asked[i].Load()%2 == 0 {
					c = dialUDP(t, l.client, addr)
				}

				if _, err := askUDPWithin(c, time.Second); err != nil {
					if err := askAgain(c); err != nil {
						t.Errorf("%s: %v", addr, err)
					}
				}

				if c != lasting {
					c.Close()
				}
			}
		})
	}

	rounds := 0
	set := func(es ...clusterparts.Endpoint) {
		changing.Lock()
		defer changing.Unlock()

		if err := p.Set(t.Context(), web(es...), long.service(es...)); err != nil {
			t.Fatal(err)
		}
	}

	end := time.Now().Add(time.Duration(scaledDown(2000)) * time.Millisecond)
	for ; time.Now().Before(end) || rounds < 5 || asked[0].Load() < 2 || asked[1].Load() < 2; rounds++ {
		long.connectMore()
		old, next := both(rounds%3), both((rounds+1)%3)
		set(slices.Concat(old, next)...)

		for i := range old {
			old[i].Ready, old[i].Terminating = false, true
		}

		set(slices.Concat(old, next)...)
		time.Sleep(10 * time.Millisecond) // let it finish pending requests
		set(next...)
		long.echoAll()
	}

	close(stop)
	wg.Wait()
	tcp.end(l)
	t.Logf("%d endpoints replaced, %d questions by UDP, %d lasting connections",
		rounds, asked[0].Load()+asked[1].Load(), len(long.conns))
}

// A table of 30,000 services exceeds an ordinary user's send buffer. It is loaded in batches beside the active table,
// which stays in effect if loading is interrupted.
func TestKernelFullSize(t *testing.T) {
	nstest.RequireNetfilter(t)
	l := newLab(t, 2)
	size := max(3_000, scaledDown(30_000))
	fs := func(n int) (out []frontend) {
		for i := range n {
			s := numberedService(i, 3)
			out = append(out, mustFrontends(t, "", "", s)...)
		}
		return append(out, mustFrontends(t, "", "", web(append(l.endpoints, l.endpoints6...)...))...)
	}

	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.ProxyTable, MaxSend: 200 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	_, err = c.Sync(t.Context(), buildRuleset(nft.ProxyTable, tableSettings{}, fs(10), noSlots).buildPlan())
	if err != nil {
		t.Fatal(err)
	}

	d := l.probe(vip4, vip6)
	plan := buildRuleset(nft.ProxyTable, tableSettings{}, fs(size), noSlots).buildPlan()
	cut := 0
	for after := time.Duration(0); ; after = 3*after + time.Millisecond { // back off, to suit any machine speed
		ctx, cancel := context.WithTimeout(t.Context(), after)
		_, err := c.Sync(ctx, plan)
		cancel()

		if errors.Is(err, context.DeadlineExceeded) {
			cut++
			if n := len(l.table(nft.ProxyTable).Set("ports4").Elements); n != 12 {
				t.Errorf("cut off after %v: %d frontends are in force, want 12", after, n)
			}
		} else if err != nil {
			t.Fatal(err)
		} else {
			break
		}
	}

	if cut == 0 {
		t.Error("never cut off")
	}

	if n := len(l.table(nft.ProxyTable).Set("ports4").Elements); n != size+2 {
		t.Errorf("%d frontends, want %d", n, size+2)
	}

	d.end(l)
}

// A frontend's counters survive endpoint changes and a restart.
func TestKernelCountersSurviveChanges(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{OnClose: Keep})
	asked := uint64(0)
	check := func(what string) {
		t.Helper()
		cs, err := p.Counters(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		for _, c := range cs {
			// The kernel counts first packets, which are occasionally retransmitted.
			if c.Addr.String() == vip4 && (c.Connections < asked || c.Connections > asked+asked/10) {
				t.Errorf("%s: %d connections counted, want %d", what, c.Connections, asked)
			}
		}
	}

	ask := func(endpoints int) {
		t.Helper()
		l.set(p, web(l.endpoints[:endpoints]...))
		for range 10 {
			if _, _, err := askTCP(l.client, vip4); err != nil {
				t.Fatal(err)
			}
			asked++
		}
		check(fmt.Sprint(endpoints, " endpoints"))
	}

	l.apply(p, web(l.endpoints[:1]...))
	for _, n := range []int{1, 3, 2, 1, 3} {
		ask(n)
	}

	if err := p.Close(); err != nil {
		t.Fatal(err)
	}

	p = l.open(Config{})
	l.apply(p, web(l.endpoints[:2]...))
	check("after a restart")
}

// Endpoints are added and removed while a client connects continuously.
func TestKernelChange(t *testing.T) {
	l := newLab(t, 3)
	p := l.open(Config{})
	all := [][]clusterparts.Endpoint{
		append(l.endpoints[:1:1], l.endpoints6[:1]...), append(l.endpoints[:3:3], l.endpoints6[:3]...),
		append(l.endpoints[1:3:3], l.endpoints6[1:3]...),
	}

	web := func(es ...clusterparts.Endpoint) clusterparts.Service {
		s := web(es...)
		s.Ports = s.Ports[:1] // UDP would need a slow conntrack scan
		return s
	}

	l.apply(p, web(all[0]...))
	d := l.probe(vip4, vip6)
	n := 0

	// A phase lasts for some time, and on a busy machine until it has had enough changes and connects.
	newPhase := func() func() bool {
		end, changes, connects := time.Now().Add(time.Duration(scaledDown(1000))*time.Millisecond), n+6, d.ok.Load()+50
		return func() bool {
			return time.Now().Before(end) || n < changes || d.ok.Load() < connects && d.failed.Load() == 0
		}
	}

	for running := newPhase(); running(); n++ {
		l.set(p, web(all[n%3]...))
	}

	for running := newPhase(); running(); n++ {
		l.apply(p, web(all[n%3]...)) // unused chains are deleted each time
	}

	for running := newPhase(); running(); n++ {
		es := slices.Clone(all[n%3])
		for i := range es {
			es[i].Weight = uint8(1 + (n*37+i*i)%100) // chains come and go all the time
		}
		l.set(p, web(es...))
	}

	d.end(l)
	t.Logf("%d changes", n)
	if r := p.Stats().Repairs; r != 0 {
		t.Errorf("%d repairs, though nobody else changed the table", r)
	}
}
