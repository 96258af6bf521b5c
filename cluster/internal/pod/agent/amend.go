package agent

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// The row of a placed pod can get other images, a deadline, containers for debugging, and another time to stop.

const reasonNewImage = "ImageChanged"

var errNewImage = cause.Errorf(cause.PlannedRestart, "its image was changed")

// liveRow returns the row of a placement that is neither over nor stopping, or nil.
func (rc *reconciler) liveRow(p *workload.Pod) *workload.Pod {
	row, here := rc.agent.pods.Get(rc.key)
	if here && row.Value.Status.Placement == p.Status.Placement && row.Value.Status.Stop == "" {
		return row.Value
	}
	return nil
}

// amendments returns a text that changes when a run has to look at the row, or a start that has failed is worth another
// try.
func (rc *reconciler) amendments() string {
	row, here := rc.agent.pods.Get(rc.key)
	if !here {
		return ""
	}

	p := row.Value
	text := p.Image
	for _, c := range slices.Concat(p.Init, p.Containers, p.Debug) {
		text += " " + c.Image
	}

	if r := p.Status.Resize; r != nil && r.Granted != nil {
		text += fmt.Sprint(" ", r.Granted.Generation)
	}

	if slices.ContainsFunc(p.Mounts, func(m workload.Mount) bool { return m.SubPathExpr != "" }) {
		text += fmt.Sprint(p.Labels, p.Annotations)
	}

	return text
}

func (s *runSupervisor) isAmended() bool {
	row := s.liveRow(s.placed)
	return row != nil && (row.Image != s.record.Image || len(row.Debug) > 0)
}

func (s *runSupervisor) obeyAmendments() {
	row := s.liveRow(s.placed)
	if row == nil || s.stopping {
		return
	}

	for ; s.debugged < len(row.Debug); s.debugged++ {
		spec := row.Debug[s.debugged]
		s.beside.Go(func() { s.runDebug(spec) })
	}

	if s.imagesDue == nil {
		s.imagesDue = time.After(imageDelay)
	}
}

// imageDelay lets changes that follow each other cost one restart.
const imageDelay = time.Second

func (s *runSupervisor) followImages() {
	row := s.liveRow(s.placed)
	s.imagesDue = nil
	if row == nil || s.stopping {
		return
	}

	if g := s.currentGroup(); g != nil {
		g.noteImages()
	} else if row.Image != s.record.Image && (!needsGroup(row) || !s.agent.cfg.RunsImages) {
		// A group is about to begin, and looks by itself.
		s.failure = errNewImage
		s.changeStatus(showFailure(errNewImage))
		s.beginStop(errNewImage)
	}
}

func (g *group) noteImages() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.containers {
		if c.record.Image != c.wantedImage() {
			chans.Signal(c.amended)
		}
	}
}

// wantedImage leaves an image that a step or a runner has replaced as it is, until the row has another.
func (c *container) wantedImage() string {
	if row := c.group.reconciler.liveRow(&c.group.r.Pod); row != nil && !c.group.isDebug {
		then, _ := c.group.recorded.FindContainer(c.Name)
		if now, found := row.FindContainer(c.Name); found && now.Image != then.Image {
			return now.Image
		}
		return c.Image
	}
	return cmp.Or(c.record.Image, c.Image)
}

// sighting is when the node has begun to work on a placement.
type sighting struct {
	placement uint64
	at        time.Time
}

// timeLeft also counts on the monotonic clock, since the pod may have been created by a clock that was ahead.
func (rc *reconciler) timeLeft(p *workload.Pod) time.Duration {
	left := time.Until(p.Status.Created.Add(p.Status.Waited).Add(p.Deadline))
	if seen := rc.sighting.Load(); seen != nil && seen.placement == p.Status.Placement {
		return min(left, p.Deadline-time.Since(seen.at))
	}
	return left
}

// watchDeadline needs mu.
func (rc *reconciler) watchDeadline() {
	if rc.deadline != nil {
		rc.deadline.Stop()
	}
	row, here := rc.agent.pods.Get(rc.key)
	if here && rc.pod != nil && row.Value.Deadline > 0 && rc.timeLeft(row.Value) > 0 {
		rc.deadline = time.AfterFunc(rc.timeLeft(row.Value), rc.reconsider)
	}
}

func (rc *reconciler) failOverdue(p *workload.Pod) {
	rc.stopLeftover(p)
	if !rc.mayRun {
		rc.failStopped(p, cause.DeadlineExceeded, "DeadlineExceeded",
			"Pod was active on the node longer than the specified deadline")
	}
}
