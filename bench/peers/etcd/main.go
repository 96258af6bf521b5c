// Etcd is the peer of raftstore: three nodes of embedded etcd in one process.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/bench/contender/apiserver"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
)

func main() {
	contender.Main(map[string]contender.Work{
		"embed": func(ctx context.Context, _ []string) (contender.Figures, error) {
			return contender.Embed(func(dir string) (func() error, error) {
				c, err := start(ctx, dir, "info")
				if err != nil {
					return nil, err
				}
				if err := c.connect(leader); err != nil {
					return nil, err
				}
				return c.Close, c.Put(ctx, "key", make([]byte, 256))
			})
		},
		"puts":                  contender.Puts(byGRPC(leader)),
		"gets":                  contender.Gets(byGRPC(leader)),
		"puts-follower":         contender.Puts(byGRPC(follower)),
		"gets-follower":         contender.Gets(byGRPC(follower)),
		"puts-in-process":       contender.Puts(inProcess),
		"gets-in-process":       contender.Gets(inProcess),
		"keepalives":            contender.KeepAlives(leaser(byGRPC(leader))),
		"keepalives-follower":   contender.KeepAlives(leaser(byGRPC(follower))),
		"keepalives-in-process": contender.KeepAlives(leaser(inProcess)),
		"watch-one":             contender.WatchOne(100, watched(byGRPC(leader))),
		"watch-many":            contender.WatchMany(1000, watched(byGRPC(leader))),
		"watch-rate":            contender.WatchRate(watched(byGRPC(leader))),
		"watch-rate-in-process": contender.WatchRate(watched(inProcess)),
		"seen-p50":              contender.Seen(0.5, seer),
		"seen-p99":              contender.Seen(0.99, seer),
		"apiserver":             apiserver.TimeStart(startServers),
		"increments":            contender.Increments(startCounter),
		"shards":                measureShards,
		"killed":                contender.Killed,
		"node":                  contender.OneNode(one),
		"fill":                  contender.Fill(big),
		"state":                 contender.OfState(big),
	})
}

// cluster is three nodes, and clients of one of them.
type cluster struct {
	nodes   []*embed.Etcd
	urls    []url.URL // of the nodes, for clients
	lead    int
	clients []*clientv3.Client
	calls   atomic.Uint64
	wg      sync.WaitGroup // watch goroutines
}

// The node to call, as an offset from the leader.
const (
	leader   = 0
	follower = 1
)

func byGRPC(after int) func(context.Context, string) (contender.Cluster, error) {
	return func(ctx context.Context, dir string) (contender.Cluster, error) {
		c, err := start(ctx, dir, "error")
		if err != nil {
			return nil, err
		}
		return c, c.connect(after)
	}
}

func startServers(ctx context.Context, dir string) (addrs []string, stop func() error, err error) {
	c, err := start(ctx, dir, "error")
	if err != nil {
		return nil, nil, err
	}
	for _, u := range c.urls {
		addrs = append(addrs, u.Host)
	}
	return addrs, c.Close, nil
}

// leaser adapts start to a workload with leases.
func leaser(
	start func(context.Context, string) (contender.Cluster, error),
) func(context.Context, string) (contender.Leaser, error) {
	return func(ctx context.Context, dir string) (contender.Leaser, error) {
		c, err := start(ctx, dir)
		if err != nil {
			return nil, err
		}
		return c.(contender.Leaser), nil
	}
}

// watched adapts start to a workload with watches.
func watched(
	start func(context.Context, string) (contender.Cluster, error),
) func(context.Context, string) (contender.Watched, error) {
	return func(ctx context.Context, dir string) (contender.Watched, error) {
		c, err := start(ctx, dir)
		if err != nil {
			return nil, err
		}
		return c.(contender.Watched), nil
	}
}

// inProcess starts a cluster whose client calls the leader directly, as an embedding program would.
func inProcess(ctx context.Context, dir string) (contender.Cluster, error) { return seer(ctx, dir) }

func seer(ctx context.Context, dir string) (contender.Seer, error) {
	c, err := start(ctx, dir, "error")
	if err != nil {
		return nil, err
	}
	c.clients = append(c.clients, v3client.New(c.nodes[c.lead].Server))
	return c, nil
}

// connect creates several clients of a node, because a single connection would be the bottleneck.
func (c *cluster) connect(after int) error {
	for range 8 {
		cl, err := clientv3.New(clientv3.Config{Endpoints: []string{c.urls[(c.lead+after)%len(c.urls)].String()}})
		if err != nil {
			return err
		}
		c.clients = append(c.clients, cl)
	}
	return nil
}

// See watches a follower, in process.
func (c *cluster) See(ctx context.Context) (<-chan string, error) {
	keys := make(chan string, 16)
	cl := v3client.New(c.nodes[(c.lead+follower)%len(c.nodes)].Server)

	events := cl.Watch(ctx, "seen/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if r := <-events; !r.Created {
		return nil, errors.Join(errors.New("the watch was not made"), r.Err())
	}

	c.wg.Go(func() {
		defer close(keys)
		for r := range events {
			for _, e := range r.Events {
				keys <- string(e.Kv.Key)
			}
		}
		_ = cl.Close() // the error only reports that it is closed
	})

	return keys, nil
}

// Watch shares the streams of the clients among all watches, as etcd's documentation advises.
func (c *cluster) Watch(ctx context.Context, prefix string, saw func([]byte)) error {
	events := c.client().Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if r := <-events; !r.Created {
		return errors.Join(errors.New("the watch was not made"), r.Err())
	}

	c.wg.Go(func() {
		for r := range events {
			for _, e := range r.Events {
				saw(e.Kv.Value)
			}
		}
	})

	return nil
}

func (c *cluster) client() *clientv3.Client {
	return c.clients[c.calls.Add(1)%uint64(len(c.clients))]
}

func (c *cluster) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.client().Put(ctx, key, string(value))
	return err
}

func (c *cluster) Get(ctx context.Context, key string) ([]byte, error) {
	r, err := c.client().Get(ctx, key)
	if err != nil {
		return nil, err
	}
	if len(r.Kvs) == 0 {
		return nil, errors.New("no such key")
	}
	return r.Kvs[0].Value, nil
}

func (c *cluster) Grant(ctx context.Context, ttl time.Duration) (int64, error) {
	r, err := c.client().Grant(ctx, int64(ttl/time.Second))
	if err != nil {
		return 0, err
	}
	return int64(r.ID), nil
}

func (c *cluster) KeepAlive(ctx context.Context, id int64) error {
	_, err := c.client().KeepAliveOnce(ctx, clientv3.LeaseID(id))
	return err
}

func (c *cluster) Close() error {
	for _, cl := range c.clients {
		_ = cl.Close() // the error only reports that it is closed
	}
	for _, n := range c.nodes {
		n.Close()
	}
	c.wg.Wait()
	return nil
}

// start opens three nodes in one process. The lines between the markers are counted as the user's setup code.
func start(ctx context.Context, dir, logLevel string) (*cluster, error) {
	c := &cluster{lead: -1}
	// SETUP
	peers, clients, initial := make([]url.URL, 3), make([]url.URL, 3), ""
	for i := range 3 {
		p, err := address(dir, "peer", i)
		if err != nil {
			return nil, err
		}

		q, err := address(dir, "client", i)
		if err != nil {
			return nil, err
		}

		peers[i], clients[i] = p, q
		initial += fmt.Sprintf(",n%d=%s", i, p.String())
	}

	for i := range 3 {
		cfg := embed.NewConfig()
		cfg.Name, cfg.Dir, cfg.LogLevel = fmt.Sprint("n", i), filepath.Join(dir, fmt.Sprint("n", i)), logLevel
		cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = peers[i:i+1], peers[i:i+1]
		cfg.ListenClientUrls, cfg.AdvertiseClientUrls = clients[i:i+1], clients[i:i+1]
		cfg.InitialCluster = initial[1:]

		node, err := embed.StartEtcd(cfg)
		if err != nil {
			return nil, err
		}

		c.nodes = append(c.nodes, node)
	}

	// END
	c.urls = clients
	for i, n := range c.nodes {
		select {
		case <-n.Server.ReadyNotify():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if n.Server.Leader() == n.Server.MemberID() {
			c.lead = i
		}
	}

	if c.lead < 0 {
		return nil, errors.New("no node leads")
	}

	return c, nil
}

// address returns a free address. A restarted node reuses its old one, by which its peers know it.
func address(dir, what string, node int) (url.URL, error) {
	file := filepath.Join(dir, fmt.Sprint(what, node))
	if host, err := os.ReadFile(file); err == nil {
		return url.URL{Scheme: "http", Host: string(host)}, nil
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return url.URL{}, err
	}

	u := url.URL{Scheme: "http", Host: l.Addr().String()}
	return u, errors.Join(l.Close(), os.MkdirAll(dir, 0o700), os.WriteFile(file, []byte(u.Host), 0o600))
}
