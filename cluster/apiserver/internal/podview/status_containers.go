package podview

import (
	"cmp"
	"math"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// describeContainers returns the names of the init containers that are not through, and of the others that are not
// ready.
func describeContainers(p *workload.Pod, out *corev1.PodStatus) (incomplete, unready []string) {
	for i := range p.Init {
		c, restart := &p.Init[i], workload.OnFailure
		if c.Sidecar {
			restart = workload.Always
		} else if p.Restart == workload.Never {
			restart = workload.Never
		}

		isQueued := incomplete != nil || i > 0 && !hasLaterOneRun(p, i-1)
		status := describeContainer(p, findInitReport(p, c), c.Image, restart, isQueued)
		isThrough := p.Status.Phase == workload.Running || *status.Started || hasLaterOneRun(p, i)
		if !c.Sidecar {
			isThrough = status.State.Terminated != nil && status.State.Terminated.ExitCode == 0
			status.Ready = isThrough
		} else if !status.Ready {
			unready = append(unready, c.Name)
		}

		out.InitContainerStatuses = append(out.InitContainerStatuses, status)
		if !isThrough {
			incomplete = append(incomplete, c.Name)
		}
	}

	areQueued := incomplete != nil || len(p.Init) > 0 && !hasLaterOneRun(p, len(p.Init)-1)
	add := func(name, image string) {
		status := describeContainer(p, findReport(p, name), image, p.Restart, areQueued)
		out.ContainerStatuses = append(out.ContainerStatuses, status)
		if !status.Ready {
			unready = append(unready, name)
		}
	}

	add(p.MainName(), p.Image)
	for i := range p.Containers {
		add(p.Containers[i].Name, p.Containers[i].Image)
	}

	for _, c := range p.Debug {
		status := describeContainer(p, findByName(p.Status.Debug, c.Name), c.Image, workload.Never, false)
		out.EphemeralContainerStatuses = append(out.EphemeralContainerStatuses, status)
	}

	return incomplete, unready
}

// hasLaterOneRun reports whether the container that follows an init container has been started.
func hasLaterOneRun(p *workload.Pod, index int) bool {
	name := p.MainName()
	if index+1 < len(p.Init) {
		name = p.Init[index+1].Name
	}

	next := findReport(p, name)
	return next.Running || next.Exit != nil
}

func findByName(reports []workload.ContainerStatus, name string) workload.ContainerStatus {
	if i := slices.IndexFunc(reports, func(c workload.ContainerStatus) bool { return c.Name == name }); i >= 0 {
		return reports[i]
	}
	return workload.ContainerStatus{Name: name}
}

// findReport takes the pod's status for that of each container, unless its runner tells them apart.
func findReport(p *workload.Pod, name string) workload.ContainerStatus {
	s := &p.Status
	if len(s.Containers) > 0 {
		return findByName(s.Containers, name)
	}

	c := workload.ContainerStatus{
		Name:    name,
		Ready:   s.Ready,
		Exit:    findContainerExit(s.Exit),
		Cause:   s.Cause,
		Message: s.Message,
		Started: s.Started,
		Reason:  s.Reason,

		AwaitsStartup: s.AwaitsStartup,
	}

	// A node of an earlier version gives no time.
	// stored: v0.2.0
	c.Running = !s.Started.IsZero() || s.Ready || s.Phase == workload.Running && s.Exit == nil
	if name == p.MainName() {
		c.Restarts = s.Restarts
		c.ImageID = s.ImageID
	}

	return c
}

// reasonUnknown is that of a container that has never started, or whose end nobody has seen.
const reasonUnknown = "ContainerStatusUnknown"

// findContainerExit returns what the exit of a pod says of its container, or nil.
func findContainerExit(ofPod *workload.Exit) *workload.Exit {
	switch {
	case ofPod == nil:
		return nil
	case ofPod.Started.IsZero() && (ofPod.Reason == reasonUnknown || isNodesDecision(ofPod)):
		return nil
	case isNodesDecision(ofPod):
		own := *ofPod
		own.Reason = ""
		return &own
	}
	return ofPod
}

// staysEnded reports whether a container will not run again after an exit.
func staysEnded(exit *workload.Exit, restart workload.Restart) bool {
	if exit.Final != nil {
		return *exit.Final
	}

	// stored: v0.4.0
	return restart == workload.Never && exit.Reason != "ImageChanged" || restart == workload.OnFailure && exit.Code == 0
}

func findInitReport(p *workload.Pod, c *workload.Container) workload.ContainerStatus {
	report := findReport(p, c.Name)
	if len(p.Status.Containers) == 0 && !c.Sidecar && (report.Running || report.Exit != nil) {
		return workload.ContainerStatus{Name: c.Name, Exit: &workload.Exit{Time: p.Status.Created.Add(p.Status.Waited)}}
	}
	return report
}

func describeContainer(
	p *workload.Pod, c workload.ContainerStatus, image string, restart workload.Restart, isQueued bool,
) corev1.ContainerStatus {
	runs := c.Running && !p.Finished()
	out := corev1.ContainerStatus{
		Name:         c.Name,
		Image:        image,
		ImageID:      c.ImageID,
		Ready:        c.Ready && runs,
		Started:      new(runs && !c.AwaitsStartup),
		RestartCount: int32(min(c.Restarts, math.MaxInt32)),
	}

	if p.Finished() && !c.Running && c.Exit != nil && c.Cause == cause.BackOff && !staysEnded(c.Exit, restart) {
		out.RestartCount = max(out.RestartCount-1, 0) // the next run has not come
	}
	if p.Finished() && !isQueued && (c.Running || c.Exit == nil) && p.Status.Exit != nil {
		const message = "its node has reported no exit"
		if !c.Running { // without a run it has neither an ID nor times
			out.State.Terminated = &corev1.ContainerStateTerminated{
				ExitCode: 137, Reason: reasonUnknown, Message: message,
			}
			return out
		}

		c.Exit = &workload.Exit{
			Code:    137,
			Reason:  reasonUnknown,
			Cause:   cause.Failed,
			Message: message,
			Started: c.Started,
			Time:    p.Status.Exit.Time,
		}
	}

	out.LastTerminationState.Terminated = describeExit(c.Exit)
	switch {
	case runs:
		out.State.Running = &corev1.ContainerStateRunning{
			StartedAt: metav1.Time{Time: cmp.Or(c.Started, p.Status.Created)},
		}
	case c.Exit != nil && (p.Finished() || staysEnded(c.Exit, restart)):
		out.State = out.LastTerminationState
		out.LastTerminationState = corev1.ContainerState{}
	case c.Exit != nil && !backsOff(&c):
		out.State.Waiting = describeWait(c, image, "ContainerCreating")
	case c.Exit != nil:
		out.State.Waiting = describeWait(c, image, "CrashLoopBackOff")
	case len(p.Init) > 0:
		out.State.Waiting = describeWait(c, image, "PodInitializing")
	default:
		out.State.Waiting = describeWait(c, image, "ContainerCreating")
	}

	addContainerIDs(p, &out)
	if out.State.Waiting != nil && (c.Cause == cause.BackOff || c.Cause == cause.PlannedRestart) {
		out.RestartCount = max(out.RestartCount-1, 0) // a kubelet counts a restart when the next run starts
	}

	return out
}

// backsOff is for a container between two runs. One that its node has halted has no message.
func backsOff(c *workload.ContainerStatus) bool {
	return c.Message != "" && cause.OrEarlier(c.Exit.Cause, c.Exit.Message) != cause.PlannedRestart
}

// addContainerIDs gives a container that waits the ID of its last run, as a kubelet does. Its count of restarts
// includes the next run already.
func addContainerIDs(p *workload.Pod, out *corev1.ContainerStatus) {
	idOf := func(restarts int32) string {
		return containerid.Scheme + containerid.Of(p.UID(), out.Name, int(max(restarts, 0)))
	}

	if last := out.LastTerminationState.Terminated; last != nil {
		last.ContainerID = idOf(out.RestartCount - 1)
		out.ContainerID = last.ContainerID
	}
	if out.State.Waiting == nil {
		out.ContainerID = idOf(out.RestartCount)
	}
	if out.State.Terminated != nil {
		out.State.Terminated.ContainerID = out.ContainerID
	}
}

func describeWait(c workload.ContainerStatus, image, usualReason string) *corev1.ContainerStateWaiting {
	message := c.Message
	if c.Reason == events.ImagePullBackOff {
		message = "Back-off pulling image " + strconv.Quote(image) + ": ErrImagePull: " + message
	}
	return &corev1.ContainerStateWaiting{Reason: cmp.Or(c.Reason, usualReason), Message: message}
}

// FirstWait returns the reason why a container of a placed pod has yet to run for the first time, or "" if it has run.
func FirstWait(p *workload.Pod, container string) string {
	var status corev1.PodStatus
	describeContainers(p, &status)
	all := slices.Concat(status.InitContainerStatuses, status.ContainerStatuses, status.EphemeralContainerStatuses)
	for _, c := range all {
		if c.Name == container && c.State.Waiting != nil && c.LastTerminationState.Terminated == nil {
			return c.State.Waiting.Reason
		}
	}

	return ""
}

func describeExit(exit *workload.Exit) *corev1.ContainerStateTerminated {
	if exit == nil {
		return nil
	}

	out := &corev1.ContainerStateTerminated{
		ExitCode: int32(exit.Code), Reason: "Error", Message: exit.TerminationMessage,
		StartedAt: metav1.Time{Time: cmp.Or(exit.Started, exit.Time)}, FinishedAt: metav1.Time{Time: exit.Time},
	}
	if exit.Reason != "" {
		out.Reason = exit.Reason
		out.Message = cmp.Or(exit.TerminationMessage, exit.Message)
	} else if exit.Code == 0 {
		out.Reason = "Completed"
	}

	return out
}
