package main

import (
	"context"
	"errors"
	"time"
)

// workFunc returns the CPU of some work on a machine whose pods are ready, in ms.
type workFunc func(*podMachine, context.Context) (float64, error)

// compareWork gives each contender a new machine with the named pods, one after the other.
func compareWork(ctx context.Context, pods []string, measure workFunc) (r workRound, err error) {
	r.kubelet, err = measureOnNewMachine(ctx, startKubernetes, pods, measure)
	if err != nil {
		return r, prefixError(kubelet, err)
	}

	r.ours, err = measureOnNewMachine(ctx, startOurNode("crun"), pods, measure)
	return r, prefixError("ours", err)
}

func measureOnNewMachine(
	ctx context.Context, boot func(context.Context, *podMachine) (startPodsFunc, error),
	pods []string, measure workFunc,
) (cpu float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	m, err := openPodMachine()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, m.close()) }()

	if err := writePodImage(m.dir + "/image.tar"); err != nil {
		return 0, err
	}

	startPods, err := boot(ctx, m)
	if err != nil {
		return 0, err
	}
	if err := startPods(ctx, pods); err != nil {
		return 0, err
	}

	return measure(m, ctx)
}
