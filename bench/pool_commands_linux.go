package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	requestsPerRound = 3
	commandsPerRound = 15
	takeTTL          = 15 * time.Minute
)

// getPodFunc returns the name of a ready pod.
type getPodFunc func(context.Context) (string, error)

// commandCaller asks one contender for pods, and runs commands in them.
type commandCaller struct {
	takePod   getPodFunc // nil without a pool
	createPod getPodFunc
	run       func(ctx context.Context, pod string, args []string, stdout io.Writer) error
	timeBare  func(ctx context.Context, pod string) (float64, error) // nil for the peer

	given map[string]bool // the pods so far
}

func measureOurCommands(ctx context.Context, ociRuntime string) (rounds []commandTimes, err error) {
	cluster := poolCluster{ociRuntime: ociRuntime, images: map[string]int{podImage: 0}}
	err = cluster.run(ctx, func(ctx context.Context, c *remote.Client) error {
		const warm, empty = "default/warm", "default/empty"
		if err := fillPool(ctx, c, warm, workload.Pool{Buffer: 2}, idlePod(podImage)); err != nil {
			return err
		}
		if err := fillPool(ctx, c, empty, workload.Pool{}, idlePod(podImage)); err != nil {
			return err
		}

		caller := commandCaller{
			takePod:   takeFrom(c, warm),
			createPod: takeFrom(c, empty),
			run: func(ctx context.Context, pod string, args []string, stdout io.Writer) error {
				return c.Session(pod).Run(ctx, session.Command{Args: args}, session.Streams{Stdout: stdout})
			},
			timeBare: func(ctx context.Context, pod string) (float64, error) {
				return cluster.timeBareExec(ctx, c.Session(pod))
			},
		}

		rounds, err = caller.measureRounds(ctx)
		return err
	})

	return rounds, err
}

func takeFrom(c *remote.Client, set string) getPodFunc {
	return func(ctx context.Context) (string, error) {
		pod, err := c.Sets.Take(ctx, set, workload.TakeOptions{TTL: takeTTL})
		return pod.Key(), err
	}
}

func (c *commandCaller) measureRounds(ctx context.Context) ([]commandTimes, error) {
	// The first pod of a machine does not count.
	first, err := c.createPod(ctx)
	if err != nil {
		return nil, err
	}
	c.given = map[string]bool{first: true}

	rounds := make([]commandTimes, fullRounds)
	for i := range rounds {
		if c.takePod != nil {
			rounds[i].pooled, err = c.timeRequests(ctx, c.takePod)
			if err != nil {
				return nil, err
			}
		}

		rounds[i].created, err = c.timeRequests(ctx, c.createPod)
		if err != nil {
			return nil, err
		}

		rounds[i].running, err = c.timeCommands(ctx, first)
		if err != nil {
			return nil, err
		}

		if c.timeBare != nil {
			rounds[i].bare, err = c.timeBare(ctx, first)
			if err != nil {
				return nil, err
			}
		}
	}

	return rounds, nil
}

// timeRequests returns the median time from asking for a pod to the output of its first command.
func (c *commandCaller) timeRequests(ctx context.Context, getPod getPodFunc) (float64, error) {
	var times []float64
	for range requestsPerRound {
		// Kubelet polls its containers each second. Multiples of the golden ratio meet all phases of that poll evenly.
		_, phase := math.Modf(float64(len(c.given)) * math.Phi)
		retry.Sleep(ctx, 200*time.Millisecond+time.Duration(phase*float64(time.Second)))

		began := time.Now()
		pod, err := getPod(ctx)
		if err != nil {
			return 0, err
		}
		if c.given[pod] {
			return 0, fmt.Errorf("pod %s was given twice", pod)
		}
		c.given[pod] = true

		arrived, err := c.echo(ctx, pod)
		if err != nil {
			return 0, err
		}
		times = append(times, toMillis(arrived.Sub(began)))
	}

	return median(times), nil
}

// timeCommands returns the median time until the caller has a command's output and its exit status.
func (c *commandCaller) timeCommands(ctx context.Context, pod string) (float64, error) {
	micros, err := medianCallMicros(commandsPerRound, func(int) error {
		_, err := c.echo(ctx, pod)
		return err
	})
	return micros / 1000, err
}

// echo runs a command to its end, checks its output, and returns the time at which the output arrived.
func (c *commandCaller) echo(ctx context.Context, pod string) (time.Time, error) {
	var output timedOutput
	word := rand.Text()
	if err := c.run(ctx, pod, []string{"busybox", "echo", word}, &output); err != nil {
		return time.Time{}, fmt.Errorf("running a command in %s: %w", pod, err)
	}

	if output.text != word+"\n" {
		return time.Time{}, fmt.Errorf("the command in %s has printed %q; want %q", pod, output.text, word)
	}

	return output.arrived, nil
}

type timedOutput struct {
	text    string
	arrived time.Time // of the last byte
}

func (o *timedOutput) Write(p []byte) (int, error) {
	if len(p) > 0 {
		o.text += string(p)
		o.arrived = time.Now()
	}
	return len(p), nil
}
