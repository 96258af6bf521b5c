package main

import (
	"context"
	"errors"
	"strconv"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// natsCounter has a client in process for each server.
type natsCounter struct {
	cluster *natsCluster
	conns   []*nats.Conn
	buckets []jetstream.KeyValue
}

func startNATSCounter(ctx context.Context, dir string) (contender.Counter, error) {
	cluster, err := startNATS(ctx, dir)
	if err != nil {
		return nil, err
	}

	c := &natsCounter{cluster: cluster.(*natsCluster)}
	for _, s := range c.cluster.servers {
		if err := c.connect(ctx, s); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *natsCounter) connect(ctx context.Context, s *server.Server) error {
	conn, err := nats.Connect(s.ClientURL(), nats.InProcessServer(s))
	if err != nil {
		return err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	bucket, err := js.KeyValue(ctx, bucketName)
	if err != nil {
		return err
	}

	c.conns = append(c.conns, conn)
	c.buckets = append(c.buckets, bucket)
	return nil
}

// Increment retries a compare-and-set without a pause, as etcd's STM does.
func (c *natsCounter) Increment(ctx context.Context, caller int) (int64, error) {
	bucket := c.buckets[caller%nodes]
	for {
		old, revision, err := readCounter(ctx, bucket)
		if err != nil {
			return 0, err
		}

		_, err = bucket.Update(ctx, contender.CounterKey, strconv.AppendInt(nil, old+1, 10), revision)
		if !isWrongRevision(err) {
			return old + 1, err
		}
	}
}

func readCounter(ctx context.Context, bucket jetstream.KeyValue) (n int64, revision uint64, _ error) {
	entry, err := bucket.Get(ctx, contender.CounterKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return 0, 0, nil
	}
	if err != nil {
		return 0, 0, err
	}

	n, err = strconv.ParseInt(string(entry.Value()), 10, 64)
	return n, entry.Revision(), err
}

// isWrongRevision reports a conflict, with a committed write or with one that is still being replicated.
func isWrongRevision(err error) bool {
	var rejected *jetstream.APIError
	if !errors.As(err, &rejected) {
		return false
	}

	code := server.ErrorIdentifier(rejected.ErrorCode)
	return code == server.JSStreamWrongLastSequenceErrF || code == server.JSStreamWrongLastSequenceConstantErr
}

func (c *natsCounter) Close() error {
	for _, conn := range c.conns {
		conn.Close()
	}
	return c.cluster.Close()
}
