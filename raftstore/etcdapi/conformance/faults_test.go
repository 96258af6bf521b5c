package conformance

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// faultyCluster is three nodes on a network in memory, whose leader is cut off, paused and killed.
type faultyCluster struct {
	*raftstoretest.Cluster
	t       *testing.T
	rng     *rand.Rand
	servers map[string]*etcdapi.Server
}

// underFaults runs the workers until each fault has been injected and healed.
func underFaults(
	t *testing.T, seed uint64, isEnough func() bool, workers func(*faultyCluster) []func(context.Context),
) {
	c := &faultyCluster{t: t, rng: rand.New(rand.NewPCG(seed, 0)), servers: map[string]*etcdapi.Server{}}
	c.Cluster = raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)),
		raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HeartbeatTimeout = 200 * time.Millisecond }))
	for _, name := range c.Names() {
		c.serve(name)
	}

	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()

	for _, work := range workers(c) {
		running.Go(func() { work(ctx) })
	}

	for _, fault := range c.rng.Perm(3) {
		time.Sleep(time.Second)
		c.injectFault(fault, c.Leader().Stats().Name)
	}

	time.Sleep(time.Second)
	c.Until("enough has been done", isEnough)
}

func (c *faultyCluster) injectFault(kind int, victim string) {
	lasts := time.Second + time.Duration(c.rng.IntN(3000))*time.Millisecond
	switch kind {
	case 0:
		others := slices.DeleteFunc(c.Names(), func(name string) bool { return name == victim })
		c.Partition([]string{"app", victim}, append(others, "app"))
		time.Sleep(lasts)
		c.Heal()
	case 1:
		c.Pause(victim)
		time.Sleep(lasts)
		c.Resume(victim)
	case 2:
		c.Kill(victim)
		<-c.servers[victim].Done()
		time.Sleep(lasts)
		c.Restart(victim)
		c.serve(victim)
	}
}

func (c *faultyCluster) serve(node string) {
	host, _, _ := net.SplitHostPort(c.Addr(node))
	server := must(etcdapi.Open(etcdapi.Config{
		Store:   c.Node(node),
		Network: c.Network(node),
		Listen:  net.JoinHostPort(host, "2379"),
	}))
	c.servers[node] = server
	c.t.Cleanup(func() { server.Close() })
}

func (c *faultyCluster) connectTo(node string) *clientv3.Client {
	etcd := must(clientv3.New(clientv3.Config{
		Endpoints: []string{c.servers[node].Addr().String()}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return c.Network("app").DialContext(ctx, "tcp", addr)
		})},
	}))
	c.t.Cleanup(func() { etcd.Close() })
	return etcd
}

// operation reads a register if value is 0. Otherwise it writes it, if expected is -1 or what the register has.
type operation struct{ expected, value int }

type outcome struct {
	read               int
	applied, isUnknown bool
}

var register = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, output any) (bool, any) {
		op, out := input.(operation), output.(outcome)
		switch applies := op.expected == -1 || op.expected == state; {
		case op.value == 0:
			return out.read == state, state
		case applies:
			return out.applied || out.isUnknown, op.value
		default:
			return !out.applied, state
		}
	},
}

// wayIn does an operation through one of the two APIs.
type wayIn func(context.Context, operation) (outcome, error)

func throughEtcdAPI(etcd *clientv3.Client) wayIn {
	return func(ctx context.Context, op operation) (out outcome, err error) {
		if op.value == 0 {
			response, err := etcd.Get(ctx, "k")
			if err == nil && len(response.Kvs) > 0 {
				out.read = must(strconv.Atoi(string(response.Kvs[0].Value)))
			}
			return out, err
		}

		txn := etcd.Txn(ctx)
		if op.expected > 0 {
			txn = txn.If(clientv3.Compare(clientv3.Value("k"), "=", strconv.Itoa(op.expected)))
		}

		response, err := txn.Then(clientv3.OpPut("k", strconv.Itoa(op.value))).Commit()
		return outcome{applied: err == nil && response.Succeeded, isUnknown: err != nil}, nil
	}
}

func throughOwnClient(store *client.Client) wayIn {
	return func(ctx context.Context, op operation) (out outcome, err error) {
		if op.value == 0 {
			page, err := store.Query(ctx, raftstore.Query{})
			if len(page.KVs) > 0 {
				out.read = must(strconv.Atoi(string(page.KVs[0].Value)))
			}
			return out, err
		}

		txn := raftstore.Txn{
			Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k", Value: []byte(strconv.Itoa(op.value))}},
		}
		if op.expected > 0 {
			txn.If = []raftstore.Cond{{Key: "k", Field: raftstore.Value, Bytes: []byte(strconv.Itoa(op.expected))}}
		}

		result, err := store.Txn(ctx, txn)
		if errors.Is(err, raftstore.ErrUnknownOutcome) {
			return outcome{isUnknown: true}, nil
		}

		return outcome{applied: result.Succeeded}, err
	}
}

func TestBothWaysInAreLinearizableTogether(t *testing.T) {
	for seed := range scale.Seeds(t, 20) {
		var mu sync.Mutex
		var history []porcupine.Operation
		var clock, values atomic.Int64
		work := func(ctx context.Context, do wayIn, rng *rand.Rand) {
			for lastRead := -1; ctx.Err() == nil; time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond) {
				value := int(values.Add(1))
				op := []operation{{}, {}, {-1, value}, {lastRead, value}}[rng.IntN(4)]
				limited, cancel := context.WithTimeout(ctx, 2*time.Second)
				call := clock.Add(1)
				out, err := do(limited, op)
				end := clock.Add(1)
				cancel()

				if out.isUnknown {
					end = math.MaxInt64
				} else if out.read > 0 {
					lastRead = out.read
				}

				mu.Lock()
				if err == nil {
					history = append(history, porcupine.Operation{Input: op, Output: out, Call: call, Return: end})
				}
				mu.Unlock()
			}
		}

		start := func(c *faultyCluster) (workers []func(context.Context)) {
			own := must(client.Open(client.Config{
				Servers: []string{c.Addr("n0")},
				Network: c.Network("app"),
				Timeout: 500 * time.Millisecond,
			}))
			c.t.Cleanup(func() { own.Close() })

			ways := []wayIn{throughOwnClient(own)}
			for _, node := range c.Names() {
				ways = append(ways, throughEtcdAPI(c.connectTo(node)), throughEtcdAPI(c.connectTo(node)))
			}

			for i, way := range ways {
				workers = append(workers, func(ctx context.Context) {
					work(ctx, way, rand.New(rand.NewPCG(seed, uint64(i+1))))
				})
			}

			return workers
		}

		isEnough := func() bool { mu.Lock(); defer mu.Unlock(); return len(history) > 300 }
		synctest.Test(t, func(t *testing.T) { underFaults(t, seed, isEnough, start) })
		if !porcupine.CheckOperations(register, history) {
			t.Errorf("seed %d: %d operations are not linearizable", seed, len(history))
		}
	}
}

// Each holder adds one to a counter, in two steps with a pause between that may outlast its lease. It runs in real
// time, because clientv3's watches wait on a global channel, which would stop virtual time.
func TestFencingKeepsTheMutexOfEtcdsClientExclusive(t *testing.T) {
	t.Parallel()
	for seed := range scale.Seeds(t, 10) {
		var added, fenced, turns atomic.Int64
		increment := func(ctx context.Context, etcd *clientv3.Client, rng *rand.Rand) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()

			session, err := concurrency.NewSession(etcd, concurrency.WithTTL(2), concurrency.WithContext(ctx))
			if err != nil {
				return err
			}
			defer session.Close()

			mutex := concurrency.NewMutex(session, "lock")
			if err := mutex.Lock(ctx); err != nil {
				return err
			}

			read, err := etcd.Get(ctx, "counter")
			if err != nil {
				return err
			}

			time.Sleep(time.Duration(rng.IntN(50)) * time.Millisecond)
			if turns.Add(1)%5 == 3 && fenced.Load() == 0 {
				session.Orphan()
				time.Sleep(3 * time.Second)
			}

			count := int64(0)
			if len(read.Kvs) > 0 {
				count = read.Kvs[0].Version
			}

			response, err := etcd.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("counter", fmt.Sprint(count+1)),
				clientv3.OpGet("counter")).Commit()
			if err != nil {
				return err
			}

			added.Add(1)
			if !response.Succeeded {
				fenced.Add(1)
			} else if kv := response.Responses[1].GetResponseRange().Kvs[0]; kv.Version != count+1 {
				t.Errorf("seed %d: another holder has written between %d and %d", seed, count, kv.Version)
			}

			return nil
		}

		underFaults(t, seed, func() bool {
			return added.Load() > 10 && fenced.Load() > 0
		}, func(c *faultyCluster) (workers []func(context.Context)) {
			for i, node := range c.Names() {
				etcd, rng := c.connectTo(node), rand.New(rand.NewPCG(seed, uint64(i+1)))
				workers = append(workers, func(ctx context.Context) {
					for ctx.Err() == nil {
						if increment(ctx, etcd, rng) != nil {
							time.Sleep(100 * time.Millisecond)
						}
					}
				})
			}

			return workers
		})

		t.Logf("seed %d: %d turns, of which %d were fenced off", seed, added.Load(), fenced.Load())
	}
}
