package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// pipe is one direction of a link with a limited rate. Its connections take turns.
type pipe struct {
	rate atomic.Int64 // bytes a second; 0: no limit
	turn chan struct{}
}

const pipeChunk = 8 << 10

func (p *pipe) carry(bytes int) {
	if rate := p.rate.Load(); rate > 0 {
		p.turn <- struct{}{}
		time.Sleep(time.Duration(bytes) * time.Second / time.Duration(rate))
		<-p.turn
	}
}

// narrowNetwork is the network of a machine with a pipe in each direction. The pipe for reads lies behind the
// connection's buffer, so a sender sees it late.
type narrowNetwork struct {
	clusterparts.Network
	up, down *pipe
}

func newNarrowNetwork(n clusterparts.Network) narrowNetwork {
	return narrowNetwork{n, &pipe{turn: make(chan struct{}, 1)}, &pipe{turn: make(chan struct{}, 1)}}
}

func (n narrowNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return narrowConn{c, n}, nil
}

func (n narrowNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return narrowListener{l, n}, err
}

type narrowListener struct {
	net.Listener
	network narrowNetwork
}

func (l narrowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return narrowConn{c, l.network}, nil
}

type narrowConn struct {
	net.Conn
	network narrowNetwork
}

func (c narrowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), pipeChunk)])
	c.network.down.carry(n)
	return n, err
}

func (c narrowConn) Write(b []byte) (written int, err error) {
	for written < len(b) && err == nil {
		chunk := b[written:min(len(b), written+pipeChunk)]
		c.network.up.carry(len(chunk))

		var n int
		n, err = c.Conn.Write(chunk)
		written += n
	}
	return written, err
}

// bufferedNetwork dials connections that take 8 MiB before a write blocks.
type bufferedNetwork struct {
	clusterparts.Network
	drains *sync.WaitGroup
}

// newBufferedNetwork makes the test wait for the last chunk of each connection. A bubble's clock stops when the test
// ends, so a chunk that is still in a pipe would never leave it.
func newBufferedNetwork(t *testing.T, n clusterparts.Network) bufferedNetwork {
	drains := new(sync.WaitGroup)
	t.Cleanup(drains.Wait)
	return bufferedNetwork{n, drains}
}

func (n bufferedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	closed, cancel := context.WithCancel(context.Background())
	b := bufferedConn{c, make(chan []byte, 8<<20/pipeChunk), closed.Done(), cancel}
	n.drains.Go(b.drain)
	return b, nil
}

type bufferedConn struct {
	net.Conn
	chunks chan []byte
	closed <-chan struct{}
	cancel func()
}

func (c bufferedConn) Write(b []byte) (int, error) {
	for chunk := range slices.Chunk(slices.Clone(b), pipeChunk) {
		select {
		case c.chunks <- chunk:
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}
	return len(b), nil
}

func (c bufferedConn) drain() {
	for {
		select {
		case chunk := <-c.chunks:
			_, _ = c.Conn.Write(chunk) // the reader learns of a failure
		case <-c.closed:
			return
		}
	}
}

func (c bufferedConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// noise is the source of values.
var noise = sync.OnceValue(func() []byte {
	b := make([]byte, 5<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
})

// putNoise returns a call that puts values of this size under a few keys.
func putNoise(s store, size int) func(context.Context, int) error {
	return func(ctx context.Context, i int) error {
		at := i * 4099 % (len(noise()) - size)
		_, err := s.Put(ctx, fmt.Sprint("load/", size, "/", i%4), noise()[at:at+size])
		return err
	}
}

// tally counts how calls have ended.
type tally struct {
	mu                                 sync.Mutex
	ok, shed, unknown, noLeader, other int
	slowest                            time.Duration // of the calls that succeeded
}

func (t *tally) add(err error, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case err == nil:
		t.ok++
		t.slowest = max(t.slowest, took)
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		t.unknown++
	case errors.Is(err, raftstore.ErrOverloaded):
		t.shed++
	case errors.Is(err, raftstore.ErrNoLeader):
		t.noLeader++
	default:
		t.other++
	}
}

func (t *tally) failed() int { return t.shed + t.unknown + t.noLeader + t.other }

func (t *tally) String() string {
	return fmt.Sprintf("%d succeeded within %v, %d shed, %d unknown, %d without a leader, %d other",
		t.ok, t.slowest.Round(time.Millisecond), t.shed, t.unknown, t.noLeader, t.other)
}

// workload is calls that are made for a while. Those that end between warmUp and warmUp+length are counted.
type workload struct {
	warmUp, length time.Duration
	deadline       time.Duration // of each call; 0: none
	call           func(ctx context.Context, i int) error
}

func (l workload) callOnce(began time.Time, i int, counts *tally) {
	ctx, start := context.Background(), time.Now()
	if l.deadline > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, l.deadline)
		defer cancel()
	}

	err := l.call(ctx, i)
	if err == nil && l.deadline > 0 && time.Since(start) > l.deadline {
		err = context.DeadlineExceeded
	}
	if at := time.Since(began); at >= l.warmUp && at < l.warmUp+l.length {
		counts.add(err, time.Since(start))
	}
}

// offer begins so many calls a second, at random times, whatever becomes of them. It returns when all have ended.
func (l workload) offer(rate float64) *tally {
	var counts tally
	var calls sync.WaitGroup
	rng := rand.New(rand.NewPCG(uint64(rate), uint64(l.deadline)))
	for began, i := time.Now(), 0; time.Since(began) < l.warmUp+l.length; i++ {
		calls.Go(func() { l.callOnce(began, i, &counts) })
		time.Sleep(time.Duration(rng.ExpFloat64() / rate * float64(time.Second)))
	}

	calls.Wait()
	return &counts
}

// loop has so many callers, each of which calls again as soon as its call has ended.
func (l workload) loop(callers int) *tally {
	var counts tally
	var calls sync.WaitGroup
	began := time.Now()
	for first := range callers {
		calls.Go(func() {
			for i := first; time.Since(began) < l.warmUp+l.length; i += callers {
				l.callOnce(began, i, &counts)
			}
		})
	}

	calls.Wait()
	return &counts
}
