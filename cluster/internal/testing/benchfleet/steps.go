//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func workerName(host *child, i int) string { return fmt.Sprint(host.name, "-", i) }

func (f *fleet) joinWorkers(ctx context.Context) (figures, error) {
	token, err := ask[string](ctx, f.servers[0], "Server.CreateToken", cluster.WorkerRole)
	if err != nil {
		return nil, err
	}

	began, cpu := time.Now(), f.sum(ctx, "Process.CPU", f.servers)
	limited, cancel := context.WithTimeout(ctx, f.Limit)
	defer cancel()

	g, limited := errgroup.WithContext(limited)
	g.SetLimit(128)
	for _, h := range f.hosts {
		for i := 0; i < h.workers && limited.Err() == nil; i++ {
			o := Opening{
				Settings: f.Settings,
				Name:     workerName(h.child, i),
				Dir:      f.workerDir,
				Join:     f.addrs,
				Token:    token,
				Kind:     h.kind,
				Zone:     fmt.Sprint("zone", i%3),
			}

			o.Pretend = f.alive >= f.Workers-f.Pretended
			g.Go(func() error {
				_, err := ask[None](limited, h.child, "Workers.Open", o)
				return err
			})

			f.alive++
			f.showProgress(ctx, fmt.Sprintf("%d of %d workers", f.alive, f.Workers))
		}
	}

	f.alive, err = f.Workers, g.Wait()
	if err == nil {
		err = f.settle(ctx)
	}

	got := figures{
		"seconds":                   time.Since(began).Seconds(),
		"serversCPUMillisPerWorker": 1000 * (f.sum(ctx, "Process.CPU", f.servers) - cpu) / float64(f.Workers),
	}
	return got, errors.Join(err, f.measureMemory(ctx, got))
}

// measureMemory adds the live bytes of the largest server, with those of its store outside the heap, and of the doomed
// workers.
func (f *fleet) measureMemory(ctx context.Context, got figures) error {
	for i, live := range f.read(ctx, "Process.Live", f.servers) {
		s, err := ask[Status](ctx, f.servers[i], "Server.Status", ^raftstore.Revision(0))
		if err != nil {
			return err
		}
		if offHeap := float64(s.Store.Memory); live+offHeap > got["serverBytes"] {
			got["serverBytes"], got["serverOffHeapBytes"] = live+offHeap, offHeap
		}
	}

	got["bareWorkerBytes"] = (f.sum(ctx, "Process.Live", f.hostsOf(doomed)) - f.emptyHost) / float64(f.Workers/10)
	got["bareWorkerStackBytes"] = f.sum(ctx, "Process.Stacks", f.hostsOf(doomed)) / float64(f.Workers/10)
	got["serverStackBytes"] = slices.Max(f.read(ctx, "Process.Stacks", f.servers))
	got["serversResidentBytes"], got["workersResidentBytes"] = sumResident(f.servers), sumResident(f.hostsOf(""))
	return nil
}

func (f *fleet) fillWithPods(ctx context.Context) (figures, error) {
	before, workersBefore := f.read(ctx, "Process.CPU", f.servers), f.sum(ctx, "Process.CPU", f.hostsOf(""))
	began := time.Now()

	err := f.putSets(ctx, f.Pods/f.Replicas, false)
	if err == nil {
		err = f.settle(ctx)
	}
	if err != nil || f.podsPut == 0 {
		return figures{"pods": float64(f.podsPut)}, errors.Join(errors.New("the cluster is not full"), err)
	}

	seconds, pods := time.Since(began).Seconds(), float64(f.podsPut)
	got := figures{"seconds": seconds, "pods": pods, "podsPerSecond": pods / seconds}
	for i, after := range f.read(ctx, "Process.CPU", f.servers) {
		millis := 1000 * (after - before[i]) / pods
		got["serversCPUMillisPerPod"] += millis
		got["busiestCPUMillisPerPod"] = max(got["busiestCPUMillisPerPod"], millis)
	}

	got["workersCPUMillisPerPod"] = 1000 * (f.sum(ctx, "Process.CPU", f.hostsOf("")) - workersBefore) / pods
	down, _, err := f.countDown(ctx, 0)
	err = errors.Join(err, f.measureMemory(ctx, got))
	got["down"], got["serverBytesPerPod"], got["podsLeftOut"] =
		float64(down), got["serverBytes"]/pods, float64(f.Pods-f.podsPut)
	return got, err
}

// putSets keeps only as many pods in flight as have started in the last two seconds. The workers of a process share one
// run queue, in which the renewals of their leases would otherwise wait behind all of them. It stops early at the limit
// of time, and while there is still memory for the next steps.
func (f *fleet) putSets(ctx context.Context, count int, churn bool) error {
	type sample struct {
		at      time.Time
		running int
	}

	var recent []sample
	sets := Sets{Churn: churn}
	for began := time.Now(); sets.From < count &&
		(churn || time.Since(began) < f.Limit && availableMemory() > 1.5e9); sets.From = sets.To {
		err := f.await(ctx, func() error {
			running := f.countRunning(ctx)
			recent = append(slices.DeleteFunc(recent, func(s sample) bool {
				return time.Since(s.at) > 2*time.Second
			}), sample{time.Now(), running})

			window := min(max(running-recent[0].running, 500, 2*f.Replicas), f.Ahead)
			room, progress := window-(f.podsPut-running), fmt.Sprintf("%d of %d pods run", running, f.Pods)
			f.showProgress(ctx, progress)
			if room < max(f.Replicas, window/10) {
				return errors.New(progress)
			}

			sets.To = min(sets.From+room/f.Replicas, count)
			return nil
		})

		if err == nil {
			_, err = ask[None](ctx, f.servers[0], "Server.WriteSets", sets)
		}
		if err != nil {
			return err
		}

		f.podsPut += (sets.To - sets.From) * f.Replicas
	}

	return nil
}

// measureWorkerCost lets a fiftieth of the cluster's pods come and go on other workers, so a larger cluster also has
// more churn. It counts for at least a worker's lease, which holds several renewals.
func (f *fleet) measureWorkerCost(ctx context.Context) (figures, error) {
	if _, _, err := f.settledLeader(ctx); err != nil {
		return nil, err
	}

	const idleSeconds = 5
	sample, workers := f.hostsOf(sampled), float64(sampledWorkers)
	servers, hosts := f.sum(ctx, "Process.CPU", f.servers), f.sum(ctx, "Process.CPU", f.hostsOf(""))
	retry.Sleep(ctx, idleSeconds*time.Second)
	got := figures{
		"serversIdleCores": (f.sum(ctx, "Process.CPU", f.servers) - servers) / idleSeconds,
		"workersIdleCores": (f.sum(ctx, "Process.CPU", f.hostsOf("")) - hosts) / idleSeconds,
	}
	f.read(ctx, "Process.Live", sample) // pools are empty only after a second collection
	got["workerBytes"] = (f.sum(ctx, "Process.Live", sample) - f.emptyHost) / workers
	got["workerPods"] = f.sum(ctx, "Workers.Running", sample) / workers

	began, received, pods := time.Now(), f.sum(ctx, "Workers.Received", sample), f.podsPut
	sets := max(1, pods/50/f.Replicas)
	err1 := errors.Join(f.putSets(ctx, sets, true), f.settle(ctx))
	_, err2 := ask[None](ctx, f.servers[0], "Server.WriteSets", Sets{To: sets, Churn: true, Delete: true})
	f.podsPut = pods
	err3 := f.settle(ctx)
	got["churnSeconds"] = time.Since(began).Seconds()
	retry.Sleep(ctx, f.Failover/2-time.Since(began))
	got["receivedBytesPerSecond"] = (f.sum(ctx, "Workers.Received", sample) - received) / workers /
		time.Since(began).Seconds()
	return got, errors.Join(err1, err2, err3)
}
