package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// haltNotice is how long pods are not ready before they are halted, so that they leave their services. To wait for the
// cluster's answer would need a majority.
const haltNotice = time.Second

// podFilter chooses pods. It is called with locks held.
type podFilter = func(*workload.Pod) bool

// podChoice is the pods that any of some filters chooses. The zero value has none.
type podChoice struct {
	mu      sync.Mutex
	filters []*podFilter
}

// addWhile adds a filter, and calls changed now and when ctx has ended and the filter is gone again.
func (c *podChoice) addWhile(ctx context.Context, filter podFilter, changed func()) {
	c.mu.Lock()
	c.filters = append(c.filters, &filter)
	c.mu.Unlock()
	changed()

	context.AfterFunc(ctx, func() {
		c.mu.Lock()
		c.filters = slices.DeleteFunc(c.filters, func(other *podFilter) bool { return other == &filter })
		c.mu.Unlock()
		changed()
	})
}

func (c *podChoice) has(p *workload.Pod) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return p != nil && slices.ContainsFunc(c.filters, func(filter *podFilter) bool { return (*filter)(p) })
}

// Halt stops the chosen pods with their hooks and grace periods, and returns when they have ended. They keep their
// placements and their files, and start again when ctx ends, or with the next node process. Halt needs no majority.
// Before Start it does not find the pods of an earlier node process. A pod that must not run twice fails: see runsOnce.
func (a *Agent) Halt(ctx context.Context, chosen func(*workload.Pod) bool) error {
	// The pods of DaemonSets go last, since they may serve the volumes of the others, or ship their logs.
	isOrdinary := func(p *workload.Pod) bool { return chosen(p) && p.Origin.Kind != workload.DaemonSet }
	for _, filter := range []podFilter{isOrdinary, chosen} {
		runs := func() bool {
			return slices.ContainsFunc(a.listReconcilers(), func(rc *reconciler) bool { return rc.runsPod(filter) })
		}

		a.unready.addWhile(ctx, filter, a.ReconsiderAll)
		if runs() && !retry.Sleep(ctx, haltNotice) {
			return ctx.Err()
		}

		a.halted.addWhile(ctx, filter, a.ReconsiderAll)
		for runs() {
			if !retry.Sleep(ctx, 20*time.Millisecond) {
				return ctx.Err()
			}
		}
	}

	return context.Cause(a.ctx) // the pods may only have detached
}

func (rc *reconciler) runsPod(chosen podFilter) bool {
	if p := rc.currentPod(); p == nil || !chosen(p) {
		return false
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()
	return rc.run != nil || !chans.IsClosed(rc.resumed)
}

// showHalt returns the status that the row of a pod is to have.
func (rc *reconciler) showHalt(p *workload.Pod, status workload.PodStatus) workload.PodStatus {
	if !rc.agent.unready.has(p) {
		return status
	}

	status.Ready = false

	// By its start, the runner tells that a pod which was handed out has lost its files, and does not start it quietly.
	if row, here := rc.agent.pods.Get(rc.key); here && IsHandedOut(row.Value) {
		status.Started = row.Value.Status.Started
	}

	return status
}

// IsHandedOut reports whether a pod has a user who counts on the files in its containers.
func IsHandedOut(p *workload.Pod) bool {
	return p.Status.Taken != nil || p.Protected || p.KeepFiles || !p.Expires.IsZero()
}

// ForgetBoot is for a closed node whose pods have lost their namespaces. Their init containers and postStart hooks then
// run again, as after a restart of the machine.
func ForgetBoot(dirs poddir.Root) error {
	entries, _ := os.ReadDir(string(dirs)) // there may be none
	for _, entry := range entries {
		var saved groupRecord
		file := filepath.Join(string(dirs), entry.Name(), groupRecordFile)
		data, err := os.ReadFile(file)
		if err != nil || json.Unmarshal(data, &saved) != nil { // then newGroup knows no boot either
			continue
		}

		saved.Boot = "stopped"
		data, _ = json.Marshal(saved) // plain fields
		if atomicfile.Write(file, data) == nil {
			continue
		}

		// On a full disk: without the record, the pod's status stands in for it.
		if err := platform.Remove(file); err != nil {
			return fmt.Errorf("recording the stop of pod %s: %w", entry.Name(), err)
		}
	}

	return nil
}
