package podrun

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
)

// Tell gives the run's container an event. It does not block.
func (r *Run) Tell(kind podevents.Kind, message string) {
	if kind == podevents.Pulled {
		r.hasPulled.Store(true)
	}

	whole := r.Pod()
	if r.parent != nil {
		whole = r.parent.Pod()
	}

	if r.node.Tell != nil {
		r.node.Tell(podevents.New(whole, r.Pod().MainName(), kind, message))
	}
}

// IsSidecar reports whether the run is that of a sidecar.
func (r *Run) IsSidecar() bool {
	if r.parent == nil {
		return false
	}

	c, _ := r.parent.Pod().FindContainer(r.Pod().MainName())
	return c.Sidecar
}

// TellStart tells that the container has started, unless that has been told, or the container was only found again.
func (r *Run) TellStart() {
	isFoundAgain := r.running.Resumed && !r.hasPulled.Load()
	if r.hasRun.Swap(true) || isFoundAgain {
		return
	}

	if image := r.Pod().Image; image != "" && !r.hasPulled.Load() && !r.ignoresImage.Load() {
		r.Tell(podevents.Pulled, podevents.DescribePresentImage(image))
	}

	r.Tell(podevents.Created, "Container created")
	r.Tell(podevents.Started, "Container started")
}

// IsReportedStarted reports whether TellStart was called. A probe that passes before HoldProbes leads to that too.
func (r *Run) IsReportedStarted() bool { return r.hasRun.Load() }

// TellStop tells that the container is being stopped, if it has started. The format gets the container's name.
func (r *Run) TellStop(format string) {
	if r.hasRun.Load() {
		r.Tell(podevents.Killing, fmt.Sprintf(format, r.Pod().MainName()))
	}
}
