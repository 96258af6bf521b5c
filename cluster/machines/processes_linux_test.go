package machines_test

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/machines"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const workerArgument = "be-a-worker"

func TestMain(m *testing.M) {
	if !slices.Contains(os.Args, workerArgument) {
		scale.RelaxCollector()
		os.Exit(m.Run())
	}

	var own machines.Machine
	if err := json.NewDecoder(os.Stdin).Decode(&own); err != nil {
		log.Fatal(err)
	}

	parent := os.Getppid()
	_, err := openOnLoopback(cluster.Config{
		Name:      own.Name,
		Dir:       "node",
		Cluster:   own.Cluster,
		Join:      own.Join,
		Token:     own.Token,
		Resources: own.Resources,
		Run:       waitUntilStopped,
	})

	for err == nil && os.Getppid() == parent { // it must not outlive a test that is killed
		time.Sleep(time.Second)
	}

	log.Fatal(err)
}

func openOnLoopback(cfg cluster.Config) (*cluster.Node, error) {
	cfg.Failover, cfg.Tune = 5*time.Second, func(p *cluster.Parts) { p.Pressure = nil }
	return cluster.Open(cfg)
}

func newProcesses(t *testing.T, command ...string) machines.Processes {
	p := machines.Processes{Dir: t.TempDir(), Command: command}
	t.Cleanup(func() {
		names, _ := p.List(context.Background())
		for _, name := range names {
			p.Delete(context.Background(), name)
		}
	})
	return p
}

func TestProcessesComeDieAndGo(t *testing.T) {
	scale.Nightly(t)

	provider := newProcesses(t, os.Args[0], workerArgument)
	n, err := openOnLoopback(cluster.Config{
		Name:  "server",
		Dir:   t.TempDir(),
		Token: cluster.NewCluster,
		Addons: []cluster.Addon{machines.Addon(machines.Config{
			Provider:  provider,
			Groups:    []machines.Group{{Name: "local", Max: 2, Resources: oneCore}},
			Interval:  50 * time.Millisecond,
			IdleAfter: time.Second,
			Timeout:   timeout,
		})},
	})

	o := &operator{t, n, 20 * time.Millisecond}
	o.check(n, err)
	defer n.Close()

	o.scale(6)
	o.awaitSize(6, 2)
	o.await("the addon has seen them", func() bool { return n.Stats().Addons["machines"].(machines.Stats).Joined == 2 })

	victim := o.workers()[0]
	text, _ := os.ReadFile(filepath.Join(provider.Dir, victim, "pid"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	o.check(pid, err)
	o.check(nil, syscall.Kill(pid, syscall.SIGKILL))
	o.await("it is forgotten", func() bool { return !slices.Contains(o.workers(), victim) })
	o.awaitSize(6, 2)

	o.scale(0)
	o.awaitSize(0, 0)
	o.await("no directory is left", func() bool { left, _ := os.ReadDir(provider.Dir); return len(left) == 0 })
}

func TestProcessesAreIdempotentAndDeleteOnlyMachines(t *testing.T) {
	o, ctx, p := &operator{T: t}, t.Context(), newProcesses(t, "sleep", "600")
	o.check(nil, errors.Join(os.Mkdir(filepath.Join(p.Dir, "other"), 0o700), p.Create(ctx, machines.Machine{Name: "a"}),
		p.Create(ctx, machines.Machine{Name: "a"})))
	if names, err := p.List(ctx); err != nil || !slices.Equal(names, []string{"a"}) {
		t.Errorf("listed %v, %v", names, err)
	}

	o.check(nil, errors.Join(p.Delete(ctx, "a"), p.Delete(ctx, "a"), p.Delete(ctx, "other")))
	if left, _ := os.ReadDir(p.Dir); len(left) != 1 || left[0].Name() != "other" {
		t.Errorf("%v are left", left)
	}
	if err := p.Delete(ctx, "other/.."); !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("a path as a name: %v", err)
	}
}
