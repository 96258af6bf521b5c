package agent

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// followsKubelet reports whether a pod comes from a manifest. Where a kubelet's rule differs from what package workload
// promises to pods from Go, such a pod gets the kubelet's.
func followsKubelet(p *workload.Pod) bool {
	return podorigin.ShowsManifest(p) || strings.HasPrefix(p.Owner, workload.Prefix+"manifests/")
}

// isKeptRunning reports whether a pod's set would replace it at once if it failed.
func isKeptRunning(p *workload.Pod) bool { return p.Origin.Kind != "" && p.Origin.Kind != workload.Job }

// endsWithPlacement is true of a single pod of the API, and of the pod of a Job with Kubernetes' rule. Neither moves,
// and neither is replaced for free.
func endsWithPlacement(p *workload.Pod) bool {
	return p.DeleteOnEviction && followsKubelet(p) && !isKeptRunning(p)
}

// rejection is why a node does not take a pod that was placed on it. The reason is Kubernetes' word.
type rejection struct{ reason, message string }

func (r *rejection) Error() string { return r.message }

// admit is the step that checks what a scheduler may have left out.
func (rc *reconciler) admit(_ context.Context, r *runner.Running) error {
	cfg := &rc.agent.cfg
	switch {
	case rc.record != nil || len(r.Status.Addrs) > 0: // it has been admitted
		return nil
	case r.OS != "" && r.OS != runtime.GOOS:
		return &rejection{"PodOSNotSupported", fmt.Sprintf("it needs %s, and the node has %s", r.OS, runtime.GOOS)}
	case cfg.RunsImages && followsKubelet(&r.Pod):
		return rc.agent.checkRoom(&r.Pod)
	}
	return nil
}

// checkRoom counts the pods that were placed before p. It leaves out devices, which a node does not offer for a moment
// after its restart.
func (a *Agent) checkRoom(p *workload.Pod) error {
	if len(p.Requests) == 0 {
		return nil
	}

	resources := [...]string{"cpu", "memory", poddisk.Resource}
	var taken [len(resources)]int64
	for _, row := range a.pods.All() {
		other := row.Value
		if other.Status.Placement < p.Status.Placement && other.Status.Stop == "" && !other.Finished() {
			for i, resource := range resources {
				taken[i] += other.Requests[resource]
			}
		}
	}

	allocatable := a.cfg.Allocatable()
	for i, resource := range resources {
		requested, used := p.Requests[resource], taken[i]
		if capacity, isOffered := allocatable[resource]; isOffered && requested > 0 && requested > capacity-used {
			return &rejection{"OutOf" + resource, fmt.Sprintf("it requests %d of %s, and %d of the node's %d are taken",
				requested, resource, used, capacity)}
		}
	}

	return nil
}

// noteRejection makes the pod fail, if a kubelet would reject it for this error of a step or a runner. A pod that is
// kept running waits instead: its set would make one failing pod after the other.
func (rc *reconciler) noteRejection(p *workload.Pod, err error) {
	why, _ := errors.AsType[*rejection](err)
	if refusal, forGuard := errors.AsType[*runner.GuardError](err); forGuard {
		if slices.Contains(refusal.Guards, workload.GuardSysctls) && rc.agent.cfg.RunsImages && followsKubelet(p) {
			why = &rejection{"SysctlForbidden", err.Error()}
		}
	}

	if why != nil && !isKeptRunning(p) {
		rc.rejection.Store(why)
		rc.reconsider()
	}
}

func (rc *reconciler) failRejected(p *workload.Pod) {
	rc.stopLeftover(p)
	if why := rc.rejection.Load(); !rc.mayRun {
		rc.failStopped(p, cause.Rejected, why.reason, "Pod was rejected: "+why.message)
	}
}
