// Kube is the peer of scheduler, service and netpolicy: Kubernetes' own code in this process, without an API server.
// Its commands:
//
//	kube place FILE KIND PERCENT DURATION DIR  place pods on 5,000 nodes, in turns, as bench asks
//	kube proxy FILE SERVICES                   program services as kube-proxy does, in this network namespace
//	kube tracked FILE SERVICES PODS            change pods, and rewrite their endpoint slices
//	kube life FILE SEED PODS CHANGES           the same over a random sequence of changes
//	kube judge COUNT SEED                      print COUNT random clusters, and kube-scheduler's verdicts on them
//	kube worlds COUNT SEED                     print COUNT random worlds of services, and Kubernetes' results for them
//	kube policies COUNT SEED                   print COUNT random sets of policies, the flows that Cyclonus allows
//	                                           under each, and Kubernetes' validation errors for a mutated policy
//	kube workloads COUNT SEED                  print COUNT random lives of a workload, and the state at rest after
//	                                           each step
//	kube owners COUNT SEED                     print COUNT random histories of adoption, release, deletion, quotas and
//	                                           refusals, and the objects at rest after each step
//
// What judge prints is frozen in examples/place/testdata, what worlds prints in service/testdata, what policies prints
// in netpolicy/testdata, what workloads prints in cluster/workload/testdata, and what owners prints in
// cluster/apiserver/internal/scenarios/testdata; their tests give the commands.
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/clusterparts/clusterparts/bench/contender"
	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/events"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/backend/cache"
	"k8s.io/kubernetes/pkg/scheduler/profile"
)

func main() {
	klog.SetLogger(klog.Logger{}) // silent
	if len(os.Args) == 4 && os.Args[1] == "workloads" {
		printScenarios(os.Args[2], os.Args[3], playScenario)
	}
	if len(os.Args) == 4 && os.Args[1] == "owners" {
		printScenarios(os.Args[2], os.Args[3], playHistory)
	}

	ask := map[string]func(io.Writer, uint64) error{"judge": judge, "worlds": worlds, "policies": policies}
	if len(os.Args) == 4 && ask[os.Args[1]] != nil {
		if err := each(os.Args[2], os.Args[3], ask[os.Args[1]]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	contender.Main(map[string]contender.Work{"place": place, "proxy": proxy, "tracked": tracked, "life": life})
}

// each prints one line for each of count seeds.
func each(count, seed string, ask func(io.Writer, uint64) error) error {
	n, err := strconv.Atoi(count)
	if err != nil {
		return err
	}

	from, err := strconv.ParseUint(seed, 10, 64)
	if err != nil {
		return err
	}

	// A scheduler mostly waits for its informers, so run several concurrently.
	lines := make([]bytes.Buffer, n)
	var all errgroup.Group
	all.SetLimit(16)

	for i := range lines {
		all.Go(func() error {
			seed := from + uint64(i)
			if err := ask(&lines[i], seed); err != nil {
				return fmt.Errorf("seed %d: %w", seed, err)
			}
			return nil
		})
	}

	if err := all.Wait(); err != nil {
		return err
	}

	for i := range lines {
		if _, err := lines[i].WriteTo(os.Stdout); err != nil {
			return err
		}
	}

	return nil
}

// kube is a kube-scheduler loaded with objects.
type kube struct {
	*scheduler.Scheduler
	snapshot *cache.Snapshot
}

// start starts a scheduler that considers the given percentage of nodes (0 for the default). It stops when ctx ends.
func start(ctx context.Context, percent int32, objects ...runtime.Object) (*kube, error) {
	client := fake.NewSimpleClientset(objects...) //nolint:staticcheck // fields need no managers here, which take long
	known := informers.NewSharedInformerFactory(client, 0)
	k := &kube{snapshot: cache.NewEmptySnapshot()}
	silent := func(string) events.EventRecorderLogger { return &events.FakeRecorder{} }
	var err error

	k.Scheduler, err = scheduler.New(ctx, client, known, nil, profile.RecorderFactory(silent),
		scheduler.WithNodeInfoSnapshot(k.snapshot), scheduler.WithPercentageOfNodesToScore(&percent))
	if err != nil {
		return nil, err
	}

	known.Start(ctx.Done())
	known.WaitForCacheSync(ctx.Done())
	return k, k.WaitForHandlersSync(ctx)
}
