package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	smallFileBytes = 1000
	writesPerRound = 30

	burstFiles, burstCallers = 1000, 50
	// burstTime exceeds the default Failover, since no lease could lapse during a shorter load.
	burstTime = 35 * time.Second

	filesPod    = "default/files"
	workerLease = workload.Prefix + "leases/worker"
)

func smallFile() string { return strings.Repeat(rand.Text(), smallFileBytes)[:smallFileBytes] }

// fileCaller writes files in a pod of one contender.
type fileCaller struct {
	machines []*kubernetes
	write    func(path, content string) error
	read     func(path string) (string, error)
}

// measureRounds returns the CPU of all machines for one write, in ms. A first round does not count.
func (c fileCaller) measureRounds() ([]float64, error) {
	var rounds []float64
	for round := range 1 + fullRounds {
		before, err := c.readCPU()
		if err != nil {
			return nil, err
		}

		path, content := "", smallFile()
		for i := range writesPerRound {
			path = fmt.Sprintf("/file-%d-%d", round, i)
			if err := c.write(path, content); err != nil {
				return nil, fmt.Errorf("writing %s: %w", path, err)
			}
		}

		after, err := c.readCPU()
		if err := errors.Join(err, c.checkFile(path, content)); err != nil {
			return nil, err
		}
		rounds = append(rounds, toMillis(after-before)/writesPerRound)
	}

	return rounds[1:], nil
}

func (c fileCaller) readCPU() (total time.Duration, _ error) {
	for _, m := range c.machines {
		used, err := m.CPU()
		if err != nil {
			return 0, err
		}
		total += used
	}
	return total, nil
}

func (c fileCaller) checkFile(path, want string) error {
	got, err := c.read(path)
	if err == nil && got != want {
		return fmt.Errorf("%s has %.40q; want %.40q", path, got, want)
	}
	return err
}

func withOurFileCaller(ctx context.Context, work func(context.Context, *remote.Client, fileCaller) error) error {
	cluster := poolCluster{ociRuntime: "runc", images: map[string]int{podImage: 0}}
	return cluster.run(ctx, func(ctx context.Context, c *remote.Client) error {
		if err := startIdlePod(ctx, c, filesPod, podImage); err != nil {
			return err
		}

		s := c.Session(filesPod)
		return work(ctx, c, fileCaller{
			machines: []*kubernetes{cluster.server, cluster.worker},
			write: func(path, content string) error {
				return s.WriteFile(ctx, path, strings.NewReader(content), session.WriteOptions{})
			},
			read: func(path string) (string, error) {
				var content strings.Builder
				err := s.ReadFile(ctx, path, &content, session.ReadOptions{})
				return content.String(), err
			},
		})
	})
}

func measureOurWrites(ctx context.Context) (rounds []float64, err error) {
	err = withOurFileCaller(ctx, func(_ context.Context, _ *remote.Client, caller fileCaller) error {
		rounds, err = caller.measureRounds()
		return err
	})
	return rounds, err
}

func measureKubeWrites(ctx context.Context) (rounds []float64, err error) {
	err = withKubeExec(ctx, func(ctx context.Context, k *kubernetes, startPod startPodFunc) error {
		const pod = "files"
		if err := startPod(ctx, pod); err != nil {
			return err
		}

		run := func(program, path, input string) (string, error) {
			var output strings.Builder
			err := k.execWithInput(ctx, pod, []string{"busybox", program, path}, input, &output)
			return output.String(), err
		}

		rounds, err = fileCaller{
			machines: []*kubernetes{k},
			read:     func(path string) (string, error) { return run("cat", path, "") },
			write: func(path, content string) error {
				_, err := run("tee", path, content)
				return err
			},
		}.measureRounds()
		return err
	})

	return rounds, err
}

// measureFileBurst returns how many files have failed, and one more if the worker has lost its lease.
func measureFileBurst(ctx context.Context) (float64, error) {
	var failures atomic.Int64
	err := withOurFileCaller(ctx, func(ctx context.Context, c *remote.Client, caller fileCaller) error {
		if err := occupyCPUs(ctx, c); err != nil {
			return fmt.Errorf("starting the busy pods: %w", err)
		}

		before, err := c.Store.Get(ctx, workerLease)
		if err != nil {
			return fmt.Errorf("reading the worker's lease: %w", err)
		}

		var callers errgroup.Group
		callers.SetLimit(burstCallers)
		for i, began := 0, time.Now(); i < burstFiles || time.Since(began) < burstTime; i++ {
			callers.Go(func() error {
				path, content := fmt.Sprint("/burst/", i), smallFile()
				if caller.write(path, content) != nil || caller.checkFile(path, content) != nil {
					failures.Add(1)
				}
				return nil
			})
		}
		_ = callers.Wait() // they count their errors

		// A lease that has lapsed never comes back under its ID.
		if after, err := c.Store.Get(ctx, workerLease); err != nil || after.Lease != before.Lease {
			failures.Add(1)
		}
		return nil
	})

	return float64(failures.Load()), err
}

// occupyCPUs starts two pods that spin for each core.
func occupyCPUs(ctx context.Context, c *remote.Client) error {
	spinning := workload.Pod{Image: podImage, Command: []string{"busybox", "sh", "-c", "while :; do :; done"}}
	set := workload.Set{Replicas: 2 * runtime.NumCPU(), Pod: spinning}
	if _, err := c.Sets.Put(ctx, "default/busy", set); err != nil {
		return err
	}

	_, err := c.Sets.Wait(ctx, "default/busy")
	return err
}
