package etcdapi_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func TestWritesInProgressAreBounded(t *testing.T) {
	scale.Gate(t)
	inLab(t, 1, func(l *lab) {
		c, value := l.connectTo("n0"), make([]byte, 1<<20)
		l.SlowDisk("n0", 3*time.Second)

		var shed atomic.Int32
		var calls sync.WaitGroup
		for range 140 {
			calls.Go(func() {
				_, err := c.Put(l.ctx, &pb.PutRequest{Key: []byte("k"), Value: value})
				if status.Code(err) == codes.ResourceExhausted {
					shed.Add(1)
				}
			})
		}

		time.Sleep(2 * time.Second)
		if shed.Load() != 12 {
			l.Errorf("%d of 140 MiB were rejected", shed.Load())
		}
		l.SlowDisk("n0", 0)
		calls.Wait()
	})
}

// The disk takes about 60 of these puts a second, so 120 of them fit RequestTimeout and 600 do not.
func TestRequestTimeoutIsTheDeadlineOfACallWithoutOne(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.SlowDisk("n0", 5*time.Millisecond)
		l.ThrottleDisk("n0", 256<<10)
		c, value := l.dial(l.serve("n0", etcdapi.Config{RequestTimeout: 4 * time.Second}), nil), make([]byte, 4<<10)

		burst := func(puts int) map[codes.Code]int {
			var mu sync.Mutex
			var calls sync.WaitGroup
			outcomes := map[codes.Code]int{}
			for i := range puts {
				calls.Go(func() {
					request := &pb.PutRequest{Key: fmt.Appendf(nil, "%d/%d", puts, i), Value: value}
					_, err := c.Put(context.Background(), request)
					mu.Lock()
					defer mu.Unlock()
					outcomes[status.Code(err)]++
				})
			}
			calls.Wait()
			return outcomes
		}

		if outcomes := burst(120); outcomes[codes.OK] != 120 {
			l.Errorf("a burst that fits ended with %v", outcomes)
		}

		began := time.Now()
		outcomes := burst(600)
		if took := time.Since(began); took > 5*time.Second {
			l.Errorf("the calls took %v", took)
		}

		ok, shed := outcomes[codes.OK], outcomes[codes.ResourceExhausted]
		if ok < 4*60*7/10 || ok+shed < 600*9/10 {
			l.Errorf("a burst that does not fit ended with %v", outcomes)
		}

		stored := must(c.Range(l.ctx, &pb.RangeRequest{Key: []byte("600/"), RangeEnd: []byte("6000"), CountOnly: true}))
		if int(stored.Count) > 600-shed {
			l.Errorf("%d of 600 puts were applied, although %d were shed", stored.Count, shed)
		}
	})
}

// The disks take 2 MiB a second, which is about 60 of these puts. 300 are offered.
func TestOverloadIsResourceExhausted(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		for _, name := range l.Names() {
			l.SlowDisk(name, 5*time.Millisecond)
			l.ThrottleDisk(name, 2<<20)
		}
		c, value := l.connectTo(l.Follower().Stats().Name), make([]byte, 32<<10)
		lease := must(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60}))

		var mu sync.Mutex
		var calls sync.WaitGroup
		outcomes := map[codes.Code][]string{}
		for i := range 900 {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(l.ctx, 500*time.Millisecond)
				defer cancel()

				key := fmt.Sprint("k", i)
				_, err := c.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value})
				mu.Lock()
				defer mu.Unlock()
				outcomes[status.Code(err)] = append(outcomes[status.Code(err)], key)
			})
			if i%300 == 299 {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(l.ctx, time.Second)
					defer cancel()
					key := fmt.Appendf(nil, "lock%d/%x", i, lease.ID)
					l.expectError("joining a lock", errorOf(c.Put(ctx, &pb.PutRequest{Key: key, Lease: lease.ID})), nil)
				})
			}
			time.Sleep(time.Second / 300)
		}
		calls.Wait()

		ok, shed := len(outcomes[codes.OK]), len(outcomes[codes.ResourceExhausted])
		if ok < 3*60*8/10 || ok+shed < 900*9/10 {
			l.Errorf("of 900 puts, %d succeeded and %d were shed", ok, shed)
		}
		for _, key := range outcomes[codes.ResourceExhausted] {
			if must(c.Range(l.ctx, &pb.RangeRequest{Key: []byte(key)})).Count > 0 {
				l.Errorf("%s was shed, and applied", key)
			}
		}
	})
}

// narrowConn takes the time that its writes need at 2 MiB a second.
type narrowConn struct{ net.Conn }

func (c narrowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / (2 << 20))
	return c.Conn.Write(b)
}

// The puts queue inside the client, where the server cannot shed them, so nearly all of them time out.
func TestClientThatFloodsItsLinkKeepsItsLease(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		defer time.Sleep(time.Second) // for the connection's last write
		conn := must(grpc.NewClient("passthrough:///"+l.serve(l.Names()[0], etcdapi.Config{}).Addr().String(),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				raw, err := l.Network("app").DialContext(ctx, "tcp", addr)
				return narrowConn{raw}, err
			})))
		defer conn.Close()

		put := func(value []byte, deadline time.Duration) error {
			ctx, cancel := context.WithTimeout(l.ctx, deadline)
			defer cancel()
			return errorOf(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: value}))
		}

		leases := pb.NewLeaseClient(conn)
		lease := must(leases.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 5}))
		renewals := must(leases.LeaseKeepAlive(l.ctx))

		var flood sync.WaitGroup
		var failed atomic.Int64
		defer flood.Wait()
		flood.Go(func() {
			value := make([]byte, 64<<10)
			for range 1000 { // three times the link's rate, for ten seconds
				flood.Go(func() {
					if put(value, time.Second) != nil {
						failed.Add(1)
					}
				})
				time.Sleep(10 * time.Millisecond)
			}
		})

		for began := time.Now(); time.Since(began) < 10*time.Second; time.Sleep(time.Second) {
			l.expectError("renewing", renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}), nil)
			if must(renewals.Recv()).TTL <= 0 {
				l.Fatal("the lease has ended")
			}
		}

		flood.Wait()
		if failed.Load() < 500 {
			l.Errorf("only %d puts have failed, which is no overload", failed.Load())
		}

		time.Sleep(time.Second)
		l.expectError("a put after the flood", put(nil, 100*time.Millisecond), nil)
	})
}
