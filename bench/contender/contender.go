// Package contender holds the workloads shared by the programs that bench runs, ours and the peers'. Each program runs
// one workload in its own process and writes its figures to a file, so that its output can be counted as log volume.
package contender

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// Figures are the results of one workload.
type Figures struct {
	ReadyMS    float64 `json:"ready_ms"`   // from the first call until a write succeeded
	CloseMS    float64 `json:"close_ms"`   // closing all nodes
	Goroutines int     `json:"goroutines"` // while up
	Left       int     `json:"left"`       // goroutines left as Close returned

	State  State  `json:"state"`
	Series Series `json:"series"`

	Throughput Throughput `json:"throughput"`

	Contention Contention `json:"contention"`
	KeyBytes   float64    `json:"key_bytes"` // of one node's memory, for each key

	Handovers Handovers `json:"handovers"`

	Gossip map[string]float64 `json:"gossip,omitempty"` // convergence time in milliseconds, by event

	DataPlane DataPlane `json:"data_plane"`
	Tracking  Tracking  `json:"tracking"`
}

// Main runs the workload named by the first argument, and writes its figures to the file named by the second.
func Main(works map[string]Work) {
	if len(os.Args) < 3 || works[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: contender WORK FILE [ARG…]")
		os.Exit(2)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	f, err := works[os.Args[1]](ctx, os.Args[3:])
	if err == nil {
		var text []byte
		text, err = json.Marshal(f)
		if err == nil {
			err = os.WriteFile(os.Args[2], text, 0o600)
		}
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// Embed measures the cost of embedding three nodes in a program. start returns once a write has succeeded.
func Embed(start func(dir string) (stop func() error, err error)) (Figures, error) {
	dir, err := os.MkdirTemp("", "embed")
	if err != nil {
		return Figures{}, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

	before, from := runtime.NumGoroutine(), time.Now()
	stop, err := start(dir)
	if err != nil {
		return Figures{}, err
	}

	f := Figures{ReadyMS: toMillis(time.Since(from)), Goroutines: runtime.NumGoroutine() - before}
	from = time.Now()
	err = stop()
	f.Left = runtime.NumGoroutine() - before
	f.CloseMS = toMillis(time.Since(from))
	return f, err
}

func toMillis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Work is a workload that a program runs by name.
type Work = func(ctx context.Context, args []string) (Figures, error)

// Cluster is a three-node store. All calls go to one of its nodes.
type Cluster interface {
	Put(ctx context.Context, key string, value []byte) error
	Get(ctx context.Context, key string) (value []byte, err error) // linearizable
	Close() error
}

// Puts measures puts of 256 bytes from many clients, in turns; its arguments are CLIENTS DURATION DIR.
func Puts(start func(ctx context.Context, dir string) (Cluster, error)) Work {
	return onCluster(start, func(context.Context, Cluster) error { return nil },
		func(ctx context.Context, c Cluster, client, i int) error { return c.Put(ctx, key(client, i), value) })
}

// Gets measures linearizable gets of existing keys from many clients, in turns; its arguments are CLIENTS DURATION DIR.
func Gets(start func(ctx context.Context, dir string) (Cluster, error)) Work {
	return onCluster(start, fillKeys, func(ctx context.Context, c Cluster, client, i int) error {
		v, err := c.Get(ctx, key(client, i))
		if err == nil && len(v) != len(value) {
			err = fmt.Errorf("a value of %d bytes", len(v))
		}
		return err
	})
}

// keys is the number of keys. All have the same value.
const keys = 10_000

var value = make([]byte, 256)

// key returns the key of a client's i-th operation. Successive keys are scattered.
func key(client, i int) string { return fmt.Sprintf("key/%08d", (client*7919+i*1049)%keys) }

// fillKeys puts every key once, from many clients at once.
func fillKeys(ctx context.Context, c Cluster) error {
	const clients = 100
	errs := make([]error, clients)
	var wg sync.WaitGroup
	for n := range clients {
		wg.Go(func() {
			for i := 0; i < keys/clients && errs[n] == nil; i++ {
				errs[n] = c.Put(ctx, key(0, n*keys/clients+i), value)
			}
		})
	}

	wg.Wait()
	return errors.Join(errs...)
}

// onCluster starts and prepares a cluster, then reports the operations per second of each turn of DURATION.
func onCluster(
	start func(ctx context.Context, dir string) (Cluster, error),
	prepare func(context.Context, Cluster) error,
	do func(ctx context.Context, c Cluster, client, i int) error,
) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		var c Cluster
		var from []int // each client's next operation
		return inTurns(args, func(dir string) (_ func() error, err error) {
			c, err = start(ctx, dir)
			if err != nil {
				return nil, err
			}
			if err := prepare(ctx, c); err != nil {
				return c.Close, fmt.Errorf("preparing: %w", err)
			}
			return c.Close, nil
		}, func(clients int, d time.Duration) (float64, error) {
			if from == nil {
				from = make([]int, clients)
			}
			return measureRate(ctx, d, from, func(client, i int) error { return do(ctx, c, client, i) })
		})
	}
}

// inTurns calls start, runs turn as Turns does, and finally calls stop, even after a failure. args are CLIENTS DURATION
// DIR.
func inTurns(
	args []string,
	start func(dir string) (stop func() error, err error),
	turn func(clients int, d time.Duration) (float64, error),
) (_ Figures, err error) {
	if len(args) != 3 {
		return Figures{}, errors.New("want CLIENTS DURATION DIR")
	}

	clients, err1 := strconv.Atoi(args[0])
	d, err2 := time.ParseDuration(args[1])
	if err := errors.Join(err1, err2); err != nil {
		return Figures{}, err
	}

	stop, err := start(args[2])
	if stop != nil {
		defer func() { err = errors.Join(err, stop()) }()
	}
	if err != nil {
		return Figures{}, err
	}

	return Figures{}, Turns(func() (float64, error) { return turn(clients, d) })
}

// Turns calls turn to warm up, and once more for each line on standard input. After each turn it prints the figure. It
// ends with the input.
func Turns(turn func() (float64, error)) error {
	for lines := bufio.NewScanner(Input); ; {
		f, err := turn()
		if err != nil {
			return err
		}

		if _, err := fmt.Fprintln(Output, f); err != nil {
			return err
		}

		if !lines.Scan() {
			return lines.Err()
		}
	}
}

// The streams on which turns are requested and reported.
var (
	Input  io.Reader = os.Stdin
	Output io.Writer = os.Stdout
)

// measureRate calls do in a loop from len(from) goroutines for d, and returns calls per second. Any failed call fails
// the measurement.
func measureRate(ctx context.Context, d time.Duration, from []int, do func(client, i int) error) (float64, error) {
	var done atomic.Int64
	errs := make([]error, len(from))

	var wg sync.WaitGroup
	began := time.Now()
	for c := range from {
		wg.Go(func() {
			for time.Since(began) < d && ctx.Err() == nil && errs[c] == nil {
				errs[c] = do(c, from[c])
				from[c]++
				done.Add(1)
			}
		})
	}

	wg.Wait()
	return float64(done.Load()) / time.Since(began).Seconds(), errors.Join(append(errs, ctx.Err())...)
}

// HeapMB returns the live heap after a garbage collection.
func HeapMB() float64 {
	runtime.GC()
	runtime.GC() // the second cycle frees finalized and pooled objects

	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / 1e6
}
