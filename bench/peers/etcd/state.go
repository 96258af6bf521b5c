package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/bench/contender"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func big(ctx context.Context, dir string) (contender.Big, error) {
	c, err := start(ctx, dir, "error")
	if err != nil {
		return nil, err
	}
	return bigCluster{c}, c.connect(leader)
}

type bigCluster struct{ *cluster }

// Put tries again after etcd's 7 s, which a defragmentation exceeds on a slow disk. The wait counts in the gap between
// puts.
func (c bigCluster) Put(ctx context.Context, key string, value []byte) error {
	for {
		if err := c.cluster.Put(ctx, key, value); !errors.Is(err, rpctypes.ErrTimeout) {
			return err
		}
	}
}

func (c *cluster) PutAll(ctx context.Context, keys []string, value []byte) error {
	var ops []clientv3.Op
	for _, k := range keys {
		ops = append(ops, clientv3.OpPut(k, string(value)))
	}

	var err error
	for range 10 { // requests time out after 7 s
		if _, err = c.client().Txn(ctx).Then(ops...).Commit(); err == nil {
			break
		}
	}

	return err
}

func (c *cluster) Range(ctx context.Context, from, to string, limit int) (int, error) {
	end := clientv3.WithFromKey()
	if to != "" {
		end = clientv3.WithRange(to)
	}

	r, err := c.client().Get(ctx, from, end, clientv3.WithLimit(int64(limit)))
	if err != nil {
		return 0, err
	}

	for _, kv := range r.Kvs {
		if len(kv.Value) != 256 {
			return 0, fmt.Errorf("a value of %d bytes", len(kv.Value))
		}
	}

	return len(r.Kvs), nil
}

// Snapshot reads the leader's state, as a backup does.
func (c *cluster) Snapshot(ctx context.Context, dir string, begun func()) error {
	begun()
	r, err := c.client().Snapshot(ctx)
	if err != nil {
		return err
	}
	defer r.Close() //nolint:errcheck // it has been read

	f, err := os.Create(filepath.Join(dir, "backup"))
	if err != nil {
		return err
	}

	if _, err := io.Copy(f, r); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}

	return f.Close()
}

// Reclaim compacts, and defragments the leader's database, without which its file does not shrink.
func (c *cluster) Reclaim(ctx context.Context) error {
	r, err := c.client().Get(ctx, "/")
	if err != nil {
		return err
	}
	if _, err := c.client().Compact(ctx, r.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		return err
	}
	_, err = c.client().Defragment(ctx, c.urls[c.lead].String())
	return err
}
