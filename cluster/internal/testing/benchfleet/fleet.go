//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// fleet is the cluster as the parent sees it.
type fleet struct {
	Settings
	abort                        func(error)
	serverDir, workerDir, logDir string

	servers []*child
	addrs   []string // of the servers
	hosts   []host

	step                    string
	stepBegan, lastProgress time.Time
	podsPut, alive          int     // what a settled cluster has of pods and workers
	emptyHost               float64 // live bytes of a child before its first node
}

// host is a child with workers of one kind.
type host struct {
	*child
	kind    string
	workers int
}

func (f *fleet) startProcesses(ctx context.Context) (err error) {
	f.serverDir, err = os.MkdirTemp("", "benchfleet")
	if err != nil {
		return err
	}

	f.workerDir, err = os.MkdirTemp(f.WorkerDir, "benchfleet")
	if err != nil {
		return err
	}

	f.logDir = cmp.Or(f.Profiles, f.serverDir)
	if err := errors.Join(os.MkdirAll(f.logDir, 0o755), f.startHosts()); err != nil {
		return err
	}

	f.emptyHost, err = ask[float64](ctx, f.hosts[0].child, "Process.Live", None(false))
	if err != nil {
		return err
	}

	var dirs []string
	for i := range f.Servers {
		dirs = append(dirs, filepath.Join(f.serverDir, fmt.Sprint("s", i+1), "credentials"))
	}

	if _, err := credentials.Found(dirs...); err != nil { // servers that join by token would vote only after a while
		return err
	}

	for i := range f.Servers {
		c, err := f.startChild(fmt.Sprint("s", i+1), f.ServerGC)
		if err != nil {
			return err
		}

		f.servers = append(f.servers, c)
		// Outgoing connections have another address, so none takes the port while the server restarts.
		addr, err := ask[string](ctx, c, "Server.Open", Opening{
			Settings: f.Settings,
			Name:     c.name,
			Dir:      f.serverDir,
			Listen:   fmt.Sprintf("127.0.7.%d:0", i+1),
			Join:     f.addrs,
		})

		f.addrs = append(f.addrs, addr)
		if err != nil {
			return err
		}
	}

	_, _, err = f.settledLeader(ctx)
	return err
}

func (f *fleet) startHosts() error {
	kinds := []host{
		{kind: stalling, workers: 1},
		{kind: sampled, workers: sampledWorkers},
		{kind: doomed, workers: f.Workers / 10},
		{kind: plain, workers: f.Workers - f.Workers/10 - sampledWorkers - 1},
	}

	for _, k := range kinds {
		for i := 0; i*f.PerProcess < k.workers; i++ {
			c, err := f.startChild(fmt.Sprint(k.kind, i+1), f.WorkerGC)
			if err != nil {
				return err
			}
			f.hosts = append(f.hosts, host{c, k.kind, min(f.PerProcess, k.workers-i*f.PerProcess)})
		}
	}

	return nil
}

// hostsOf returns those of a kind, or all for "".
func (f *fleet) hostsOf(kind string) (found []*child) {
	for _, h := range f.hosts {
		if kind == "" || h.kind == kind {
			found = append(found, h.child)
		}
	}
	return found
}

func (f *fleet) liveServers() []*child {
	return slices.DeleteFunc(slices.Clone(f.servers), func(c *child) bool { return c.isKilled.Load() })
}

// reviveServers opens the killed ones again, all at once.
func (f *fleet) reviveServers(ctx context.Context) error {
	var g errgroup.Group
	for i, old := range f.servers {
		if !old.isKilled.Load() {
			continue
		}

		c, err := f.startChild(old.name, f.ServerGC)
		if err != nil {
			return errors.Join(err, g.Wait())
		}

		f.servers[i] = c
		g.Go(func() error {
			f.callProfiler(ctx, "Process.BeginProfiles", c)
			_, err := ask[string](ctx, c, "Server.Open", Opening{
				Settings: f.Settings,
				Name:     c.name,
				Dir:      f.serverDir,
				Listen:   f.addrs[i],
				Join:     f.addrs,
			})
			return err
		})
	}

	return g.Wait()
}

func (f *fleet) close() error {
	killAll(slices.Concat(f.servers, f.hostsOf("")))
	var g errgroup.Group
	g.SetLimit(8)
	entries, _ := os.ReadDir(f.workerDir) // RemoveAll reports it
	for _, e := range entries {
		g.Go(func() error { return os.RemoveAll(filepath.Join(f.workerDir, e.Name())) })
	}
	return errors.Join(g.Wait(), os.RemoveAll(f.workerDir), os.RemoveAll(f.serverDir))
}

func (f *fleet) beginProfiles(ctx context.Context, step string) {
	f.step, f.stepBegan = step, time.Now()
	f.callProfiler(ctx, "Process.BeginProfiles", append(f.liveServers(), f.hostsOf("")...)...)
}

// endProfiles also works after an interrupt, when they are needed most.
func (f *fleet) endProfiles(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	f.callProfiler(ctx, "Process.EndProfiles", append(f.liveServers(), f.hostsOf("")...)...)
}

func (f *fleet) callProfiler(ctx context.Context, method string, children ...*child) {
	if f.Profiles == "" {
		return
	}
	for _, c := range children {
		if _, err := ask[None](ctx, c, method, filepath.Join(f.Profiles, f.step+"-"+c.name)); err != nil {
			log.Print(err)
		}
	}
}

// read returns a figure of each child. One that does not answer aborts the run, since no later figure would mean
// anything.
func (f *fleet) read(ctx context.Context, method string, children []*child) []float64 {
	all := make([]float64, len(children))
	for i, c := range children {
		var err error
		all[i], err = ask[float64](ctx, c, method, None(false))
		if err != nil {
			f.abort(err)
		}
	}
	return all
}

func (f *fleet) sum(ctx context.Context, method string, children []*child) (total float64) {
	for _, figure := range f.read(ctx, method, children) {
		total += figure
	}
	return total
}

func (f *fleet) countRunning(ctx context.Context) int {
	return int(f.sum(ctx, "Workers.Running", f.hostsOf("")))
}

func (f *fleet) showProgress(ctx context.Context, what string) {
	if time.Since(f.lastProgress) < 10*time.Second {
		return
	}

	f.lastProgress = time.Now()
	servers, hosts := f.liveServers(), f.hostsOf("")
	down, _, _ := f.countDown(ctx, 0) // the step reports it
	log.Printf("%s: %s; %d were down; servers %.0f s of CPU, %.1f GB; workers %.0f s, %.1f GB; %.1f GB free",
		f.step, what, down,
		f.read(ctx, "Process.CPU", servers), sumResident(servers)/1e9, f.sum(ctx, "Process.CPU", hosts),
		sumResident(hosts)/1e9, availableMemory()/1e9)
}

// await repeats a check until it succeeds, and less often if it is costly or the step is long.
func (f *fleet) await(ctx context.Context, check func() error) error {
	for began := time.Now(); ; {
		asked := time.Now()
		err := check()
		if err == nil || time.Since(began) > f.Patience {
			return err
		}

		pause := min(max(20*time.Millisecond, time.Since(f.stepBegan)/100, 2*time.Since(asked)), 250*time.Millisecond)
		f.showProgress(ctx, err.Error())
		if !retry.Sleep(ctx, pause) {
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

func (f *fleet) findLeader(ctx context.Context) (*child, Status, error) {
	for _, c := range f.liveServers() {
		if s, err := ask[Status](ctx, c, "Server.Status", ^raftstore.Revision(0)); err != nil || s.Leads {
			return c, s, err
		}
	}
	return nil, Status{}, errors.New("no server leads")
}

// countDown returns how many living workers any server has seen down after a revision, and how many of them lost.
func (f *fleet) countDown(ctx context.Context, after raftstore.Revision) (down, lost int, _ error) {
	var wereDown, wereLost []string
	for _, c := range f.liveServers() {
		s, err := ask[Status](ctx, c, "Server.Status", after)
		if err != nil {
			return 0, 0, err
		}
		wereDown, wereLost = append(wereDown, s.WereDown...), append(wereLost, s.WereLost...)
	}

	return f.countLiving(wereDown), f.countLiving(wereLost), nil
}

// countLiving counts each worker once, unless the benchmark has killed it.
func (f *fleet) countLiving(workers []string) int {
	if len(f.hostsOf(doomed)) == 0 {
		workers = slices.DeleteFunc(workers, func(name string) bool { return strings.HasPrefix(name, doomed) })
	}

	slices.Sort(workers)
	return len(slices.Compact(workers))
}

// settle waits until all workers are up, and all pods run and are ready. It asks the workers first, which costs the
// servers nothing.
func (f *fleet) settle(ctx context.Context) error {
	return f.await(ctx, func() error {
		if running := f.countRunning(ctx); running != f.podsPut {
			return fmt.Errorf("%d of %d pods run", running, f.podsPut)
		}

		leader, s, err := f.findLeader(ctx)
		if err != nil {
			return err
		}
		if s.Up != f.alive || s.Store.Voters != f.Servers {
			return fmt.Errorf("%d of %d workers are up, and %d servers vote", s.Up, f.alive, s.Store.Voters)
		}

		c, err := ask[Census](ctx, leader, "Server.CountPods", raftstore.Revision(0))
		if err == nil && (c.Ready != f.podsPut || c.Pods != f.podsPut) {
			err = fmt.Errorf("%d of %d pods are ready; want %d", c.Ready, c.Pods, f.podsPut)
		}

		return err
	})
}

// settledLeader begins a step, so that it is not blamed for the one before.
func (f *fleet) settledLeader(ctx context.Context) (*child, Status, error) {
	errs := []error{f.reviveServers(ctx)}
	for _, c := range f.servers {
		_, err := ask[None](ctx, c, "Server.WaitReady", None(false))
		errs = append(errs, err)
	}
	if err := errors.Join(append(errs, f.settle(ctx))...); err != nil {
		return nil, Status{}, fmt.Errorf("before the step: %w", err)
	}
	return f.findLeader(ctx)
}
