// Valkey is a peer of raftstore-counter: it starts the valkey-server on PATH as a primary with two replicas on
// loopback, and calls the primary. A write returns once two of the three have synced it, as in raftstore.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// maxCallers is the number of connections. Callers cannot share one, because WAITAOF blocks it.
const maxCallers = 64

func main() {
	counter := func(ctx context.Context, dir string) (contender.Counter, error) { return start(ctx, dir) }
	expirer := func(ctx context.Context, dir string) (contender.Expirer, error) { return start(ctx, dir) }

	contender.Main(map[string]contender.Work{
		"increments": contender.Increments(counter),
		"ttl-puts":   contender.PutsWithTTL(contender.LongTTL, expirer),
	})
}

type cluster struct {
	servers []*exec.Cmd
	conns   []*conn // by caller

	writers  atomic.Int32  // that wait for a response
	wake     chan struct{} // for promptReplicas
	prompter sync.WaitGroup
}

func start(ctx context.Context, dir string) (_ *cluster, err error) {
	c := &cluster{wake: make(chan struct{}, 1)}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()

	port, err := c.startServer(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("starting the primary: %w", err)
	}
	for range maxCallers + 1 {
		one, err := dial(ctx, "127.0.0.1:"+port)
		if err != nil {
			return nil, fmt.Errorf("connecting to the primary: %w", err)
		}
		c.conns = append(c.conns, one)
	}

	for range 2 {
		if _, err := c.startServer(ctx, dir, "--replicaof", "127.0.0.1", port); err != nil {
			return nil, fmt.Errorf("starting a replica: %w", err)
		}
	}

	c.prompter.Go(func() { c.promptReplicas(c.conns[maxCallers]) })
	return c, c.awaitReplicas()
}

// promptReplicas makes the replicas report their progress while any write waits. WAITAOF asks them only once, and a
// replica responds before it has synced the write, so callers would otherwise wait for its report of each second.
// PUBLISH gives WAIT something to wait for, without a write to the disk.
func (c *cluster) promptReplicas(primary *conn) {
	for range c.wake {
		for c.writers.Load() > 0 {
			if _, err := primary.call([]string{"PUBLISH", "prompt", ""}, []string{"WAIT", "1", "0"}); err != nil {
				return // the server is gone, which fails the writes too
			}
		}
	}
}

func (c *cluster) startServer(ctx context.Context, parent string, args ...string) (port string, _ error) {
	dir, err := os.MkdirTemp(parent, "node")
	if err != nil {
		return "", err
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	port = strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
	if err := l.Close(); err != nil {
		return "", err
	}

	// Without snapshots and rewrites of the log, which favours Valkey.
	args = append(args, "--bind", "127.0.0.1", "--port", port, "--dir", dir, "--loglevel", "warning",
		"--appendonly", "yes", "--appendfsync", "always", "--save", "", "--auto-aof-rewrite-percentage", "0",
		"--repl-diskless-sync-delay", "0")
	cmd := exec.CommandContext(ctx, "valkey-server", args...)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Start(); err != nil {
		return "", err
	}

	c.servers = append(c.servers, cmd)
	return port, nil
}

// awaitReplicas writes until both replicas confirm a write.
func (c *cluster) awaitReplicas() error {
	for range 300 {
		_, copies, err := c.conns[0].callAndSync(2, 100*time.Millisecond, "SET", "ready", "yes")
		if err != nil || copies == 3 {
			return err
		}
	}
	return errors.New("the replicas do not sync")
}

func (c *cluster) writeToQuorum(caller int, command ...string) (string, error) {
	c.writers.Add(1)
	defer c.writers.Add(-1)

	select {
	case c.wake <- struct{}{}:
	default:
	}

	response, copies, err := c.conns[caller].callAndSync(1, 0, command...)
	if err == nil && copies < 2 {
		err = fmt.Errorf("only %d servers have synced a write", copies)
	}
	return response, err
}

func (c *cluster) Increment(_ context.Context, caller int) (int64, error) {
	response, err := c.writeToQuorum(caller, "INCR", contender.CounterKey)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(response, 10, 64)
}

func (c *cluster) PutWithTTL(_ context.Context, caller int, key string, value []byte, ttl time.Duration) error {
	_, err := c.writeToQuorum(caller, "SET", key, string(value), "PX", formatMillis(ttl))
	return err
}

func (c *cluster) GetWithTTL(_ context.Context, key string) ([]byte, time.Duration, error) {
	responses, err := c.conns[0].call([]string{"GET", key}, []string{"PTTL", key})
	if err != nil {
		return nil, 0, err
	}

	remaining, err := time.ParseDuration(responses[1] + "ms")
	return []byte(responses[0]), remaining, err
}

func (c *cluster) Close() (err error) {
	for _, one := range c.conns {
		err = errors.Join(err, one.socket.Close())
	}
	for _, cmd := range c.servers {
		err = errors.Join(err, cmd.Process.Kill())
		_ = cmd.Wait() // killed
	}

	close(c.wake)
	c.prompter.Wait()
	return err
}
