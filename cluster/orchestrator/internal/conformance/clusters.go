//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/internal/site"
)

// A machine that is busy with tests must not be taken for dead. The tests of runtime classes expect that handler. Those
// of volumes set a level of SELinux, which a kubelet ignores on a machine without it, and a node here refuses.
const configuration = `
failover: 2m
logLevel: info
waive: [seLinuxOptions]
containers: {runtimeClasses: {test-handler: runc}}
`

type run struct {
	options
	images                       string // a store with all of them
	clusterCount, processesCount atomic.Int32
}

type testCluster struct{ server, client *site.Machine }

// withCluster calls use with a new server and worker. The context that it passes ends if one of them does.
func (r *run) withCluster(ctx context.Context, use func(context.Context, testCluster) error) (err error) {
	s, err := site.Open(r.cache, site.Program{Path: r.orchestrator, Settings: configuration})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	number := r.clusterCount.Add(1)
	var machines [3]*site.Machine
	for i, name := range []string{"server", "worker", "client"} {
		m, err := s.Boot(name)
		if err != nil {
			return err
		}

		machines[i] = m
		m.Log = filepath.Join(r.logs, fmt.Sprintf("%s-%d.log", name, number))
		m.Env = append(m.Env, "KUBECONFIG="+machines[0].Kubeconfig())
	}

	server, worker, client := machines[0], machines[1], machines[2]
	// A store never changes a file in place, so links are as good as copies. But it locks a file at its top.
	const link = `mkdir "$1" && cp -al "$0" "$1/images" &&
		find "$0" -maxdepth 1 -type f -exec cp --remove-destination {} "$1/images" ';'`
	for _, m := range []*site.Machine{server, worker} {
		if said, err := exec.Command("sh", "-c", link, r.images, m.Lib+"/orchestrator").CombinedOutput(); err != nil {
			return fmt.Errorf("linking the images: %w: %s", err, said)
		}
	}

	starting, cancel := context.WithTimeout(ctx, r.limit+time.Minute)
	defer cancel()

	first, _, err := server.StartNode(starting, "orchestrator up")
	if err != nil {
		return err
	}

	second, err := worker.Join(starting, server, "worker")
	if err != nil {
		return err
	}

	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	go func() { abort(errors.Join(first.Wait(), fmt.Errorf("the server has ended; see %s", server.Log))) }()
	go func() { abort(errors.Join(second.Wait(), fmt.Errorf("the worker has ended; see %s", worker.Log))) }()
	err = use(ctx, testCluster{server, client})

	var seconds [3]int
	for i, m := range machines {
		used, _ := m.CPU() // only of interest
		seconds[i] = int(used.Seconds())
	}

	fmt.Printf("cluster %d: seconds of CPU for server, worker and tests: %v\n", number, seconds)
	return errors.Join(context.Cause(ctx), err)
}

// runTests gives the serial tests clusters of their own. They mostly wait, and one after the other would take longer
// than all the rest.
func (r *run) runTests(ctx context.Context, tests []*test) error {
	var clusters errgroup.Group
	for _, share := range divideTests(slices.DeleteFunc(slices.Clone(tests), func(t *test) bool {
		return !t.isSerial()
	}), r.clusters) {
		clusters.Go(func() error {
			return repeatUntilEnded(share, func(left []*test) error {
				// Anew after an interruption, which may leave taints.
				return r.withCluster(ctx, func(ctx context.Context, c testCluster) error {
					return r.runProcess(ctx, c, left)
				})
			})
		})
	}

	var err error
	if shares := divideTests(slices.DeleteFunc(slices.Clone(tests), (*test).isSerial), r.processes); len(shares) > 0 {
		err = r.withCluster(ctx, func(ctx context.Context, c testCluster) error {
			var processes errgroup.Group
			for _, share := range shares {
				processes.Go(func() error {
					return repeatUntilEnded(share, func(left []*test) error { return r.runProcess(ctx, c, left) })
				})
			}
			return processes.Wait()
		})
	}

	return errors.Join(err, clusters.Wait())
}

func repeatUntilEnded(tests []*test, runSome func([]*test) error) error {
	for ; len(tests) > 0; tests = slices.DeleteFunc(tests, func(t *test) bool { return t.ended }) {
		if err := runSome(tests); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) runScript(ctx context.Context) error {
	return r.withCluster(ctx, func(ctx context.Context, c testCluster) error {
		shell, err := c.server.Start(ctx, os.Stdin, os.Stdout, "bash", "-c", r.script)
		if err != nil {
			return err
		}
		return shell.Wait()
	})
}
