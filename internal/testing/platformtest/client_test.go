package platformtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// Client is a program outside the cluster. It holds a lock, counts under its fence, writes large values, and watches.
type Client struct {
	name     string
	client   *client.Client
	held     *raftstore.Held
	callers  errgroup.Group
	isEnding atomic.Bool

	added, watched atomic.Int64
}

// Open starts the load.
func (c *Client) Open(s Settings, _ *None) error {
	secure, err := raftstore.SecretTLS(s.Name, s.Secret)
	if err != nil {
		return err
	}

	c.name = s.Name
	c.client, err = client.Open(client.Config{Servers: s.Join, TLS: secure})
	if err != nil {
		return err
	}
	c.held, err = c.client.Lock(context.Background(), "lock/"+c.name)
	if err != nil {
		return err
	}

	go c.watchCounter()
	for _, size := range []int{100, 100, 20 << 10, 300 << 10} {
		value := make([]byte, size)
		rand.Read(value)
		c.callers.Go(func() error { return c.writeUntilEnd(value) })
	}
	return nil
}

func (c *Client) watchCounter() {
	for e, err := range c.client.Watch(context.Background(), raftstore.Range{Prefix: "count/" + c.name}) {
		if err == nil && e.Op == clusterparts.Put {
			n, _ := strconv.ParseInt(string(e.Value.Value), 10, 64) // Finish notices a wrong number
			c.watched.Store(n)
		}
	}
}

func (c *Client) writeUntilEnd(value []byte) error {
	for !c.isEnding.Load() {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		_, putErr := c.client.Put(ctx, fmt.Sprint("value/", c.name, len(value)), value)
		_, addErr := c.client.Add(ctx, "count/"+c.name, 1, raftstore.If(c.held.Fence()))
		cancel()

		if err := errors.Join(putErr, addErr); err != nil {
			return err
		}
		c.added.Add(1)
	}
	return nil
}

// Added returns the number of adds that have succeeded.
func (c *Client) Added(_ None, added *int64) error {
	*added = c.added.Load()
	return nil
}

// Finish ends the load. It fails if a call has failed, or an add was lost, doubled or not watched.
func (c *Client) Finish(_ None, _ *None) error {
	c.isEnding.Store(true)
	if err := errors.Join(c.callers.Wait(), c.held.Err()); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	sum, err := c.client.Add(ctx, "count/"+c.name, 1)
	for c.watched.Load() != sum && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	if err == nil && (sum != c.added.Load()+1 || c.watched.Load() != sum) {
		return fmt.Errorf("%d adds have made %d, and the watch has seen %d", c.added.Load()+1, sum, c.watched.Load())
	}
	return err
}
