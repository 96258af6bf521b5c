package main

import (
	"context"
	"fmt"
	"net/url"
	"path/filepath"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/clusterparts/clusterparts/bench/contender"
)

const bucketName = "bench"

// natsCluster has a JetStream bucket without history. Its client is connected in process, without a socket.
type natsCluster struct {
	servers []*server.Server
	conn    *nats.Conn
	bucket  jetstream.KeyValue
}

func startNATS(ctx context.Context, dir string) (contender.Cluster, error) {
	addrs, err := freeAddresses()
	if err != nil {
		return nil, err
	}
	var routes []*url.URL
	for _, addr := range addrs {
		routes = append(routes, &url.URL{Scheme: "nats", Host: addr.String()})
	}

	c := &natsCluster{}
	for i, addr := range addrs {
		name, host := fmt.Sprint("n", i), addr.IP.String()
		s, err := server.NewServer(&server.Options{
			ServerName: name, Host: host, Port: server.RANDOM_PORT, NoLog: true, NoSigs: true,
			JetStream: true, StoreDir: filepath.Join(dir, name), SyncAlways: true,
			Cluster: server.ClusterOpts{Name: "c", Host: host, Port: addr.Port}, Routes: routes,
		})
		if err != nil {
			return nil, err
		}
		s.Start()
		c.servers = append(c.servers, s)
	}

	// The cluster's leader creates the bucket, which then elects a leader of its own.
	err = c.openBucketAt(ctx, func(s *server.Server) bool {
		return s.JetStreamIsLeader() && len(s.JetStreamClusterPeers()) == nodes
	})
	if err != nil {
		return nil, err
	}
	c.conn.Close()

	return c, c.openBucketAt(ctx, func(s *server.Server) bool {
		return s.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, "KV_"+bucketName)
	})
}

// openBucketAt connects to the server that leads, and opens or creates the bucket.
func (c *natsCluster) openBucketAt(ctx context.Context, leads func(*server.Server) bool) error {
	leader, err := awaitLeader(ctx, c.servers, leads)
	if err != nil {
		return err
	}
	c.conn, err = nats.Connect(leader.ClientURL(), nats.InProcessServer(leader))
	if err != nil {
		return err
	}
	js, err := jetstream.New(c.conn)
	if err != nil {
		return err
	}

	// A new cluster refuses or drops requests for a while.
	for {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		c.bucket, err = js.CreateKeyValue(attempt, jetstream.KeyValueConfig{Bucket: bucketName, Replicas: nodes})
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (c *natsCluster) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.bucket.Put(ctx, key, value)
	return err
}

// Get is not linearizable: any replica may answer.
func (c *natsCluster) Get(ctx context.Context, key string) ([]byte, error) {
	entry, err := c.bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return entry.Value(), nil
}

func (c *natsCluster) Close() error {
	c.conn.Close()
	for _, s := range c.servers {
		s.Shutdown()
		s.WaitForShutdown()
	}
	return nil
}
