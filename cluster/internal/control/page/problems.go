package page

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// This file says in plain words what is wrong with a pod. The words follow from the fields of its status. Where those
// do not tell, the result is "", and the page shows the stored message.

// The problems of a container that does not run.
const (
	problemCrashLoop = "Crash loop"
	problemMemory    = "Out of memory"
	problemImage     = "No image"
	problemStart     = "Cannot start"
)

const reasonOutOfMemory = "OOMKilled"

func problemOf(c *workload.ContainerStatus) string {
	switch c.Reason {
	case "":
	case "ErrImagePull", events.ImagePullBackOff, "ErrImageNeverPull", "InvalidImageName":
		return problemImage
	default:
		return problemStart
	}

	// A container that has ended for good has no message.
	switch {
	case c.Running, c.Exit == nil, c.Restarts == 0, c.Message == "":
		return ""
	case c.Exit.Reason == "Resized", c.Exit.Reason == "ImageChanged": // somebody has asked for the restart
		return ""
	case c.Exit.Reason == reasonOutOfMemory:
		return problemMemory
	}

	return problemCrashLoop
}

// findProblem returns the first container that has a problem. A pod's only container has no name here.
func (p *listedPod) findProblem() (c workload.ContainerStatus, problem string) {
	s := &p.pod.Status
	if p.state != podNotReady || s.Stop == workload.Save {
		return c, ""
	}

	for i := range s.Containers {
		if problem := problemOf(&s.Containers[i]); problem != "" {
			return s.Containers[i], problem
		}
	}

	c = workload.ContainerStatus{Reason: s.Reason, Message: s.Message}
	if len(s.Containers) == 0 {
		c.Running = !s.Started.IsZero()
		c.Exit, c.Restarts = s.Exit, s.Restarts
	}

	return c, problemOf(&c)
}

func (s *snapshot) explainPod(q query, p *listedPod) string {
	status := &p.pod.Status
	switch {
	case p.state == podPending && status.Message != "" && len(p.pod.Gates) == 0:
		return s.explainSize(q, p.pod.Requests)
	case p.state == podFailed && status.Exit != nil && len(status.Containers) == 0:
		return explainEnd(status)
	}

	c, _ := p.findProblem()
	explanation := explainContainer(&c)
	if explanation != "" && c.Name != "" {
		return "Container " + c.Name + ": " + explanation
	}

	return explanation
}

func explainContainer(c *workload.ContainerStatus) string {
	if problem := problemOf(c); problem != problemCrashLoop && problem != problemMemory {
		return ""
	}

	times := fmt.Sprintf("%d times", c.Restarts)
	if c.Restarts == 1 {
		times = "once"
	}

	switch exit := c.Exit; {
	case exit.Reason == reasonOutOfMemory:
		return clipText(fmt.Sprintf("Ran out of memory %s (%s).", times, exit.Message))
	case exit.Code == 0:
		return "Exited with code 0, " + times + ", but is meant to keep running."
	case isExplainedByLog(exit):
		return fmt.Sprintf("Crashed with exit code %d, %s. See the log.", exit.Code, times)
	default:
		return clipText(fmt.Sprintf("Crashed %s: %s", times, exit.Message))
	}
}

// explainEnd describes the last exit of a pod, which must have one.
func explainEnd(s *workload.PodStatus) string {
	if !isExplainedByLog(s.Exit) {
		return ""
	}
	return fmt.Sprintf("Crashed with exit code %d. See the log.", s.Exit.Code)
}

// isExplainedByLog reports whether an exit's message says no more than its code. Any other message has a cause that
// must not be hidden, such as a function's error or a failed probe.
func isExplainedByLog(exit *workload.Exit) bool {
	return exit.Code != 0 && cause.OrEarlier(exit.Cause, exit.Message) == cause.Exited
}

// largestOffers returns the most that any node has of each resource, or nil if no node runs pods.
func largestOffers(nodes []*pageNode) (largest map[string]int64) {
	for _, node := range nodes {
		if !node.RunsPods || node.State == state.Lost {
			continue
		}

		if largest == nil {
			largest = map[string]int64{}
		}
		for resource, amount := range node.offered {
			largest[resource] = max(largest[resource], amount)
		}
	}

	return largest
}

// explainSize names a request that not even an empty node could meet.
func (s *snapshot) explainSize(q query, requests map[string]int64) string {
	for _, resource := range slices.Sorted(maps.Keys(requests)) {
		wanted, largest := requests[resource], s.largest[resource]
		if s.largest == nil || wanted <= largest {
			continue
		}

		needs := "Needs " + formatRequest(resource, wanted)
		switch {
		case !q.mayListAll(nodeResource):
			return needs + "; no node has that much."
		case largest == 0:
			return needs + "; no node has any."
		default:
			return needs + "; the largest node has " + formatAmount(resource, largest) + "."
		}
	}

	return ""
}

func formatRequest(resource string, amount int64) string {
	switch {
	case resource != "cpu":
		return formatAmount(resource, amount) + " of " + resource
	case amount == 1000:
		return "1 CPU"
	}
	return formatAmount(resource, amount) + " CPUs"
}

func formatAmount(resource string, amount int64) string {
	switch {
	case resource == "cpu":
		return strconv.FormatFloat(float64(amount)/1000, 'f', -1, 64)
	case (resource == "memory" || resource == "ephemeral-storage") && amount >= 1<<30:
		return fmt.Sprintf("%g GiB", math.Round(float64(amount)/(1<<30)*100)/100)
	}
	return scheduler.FormatQuantity(resource, amount)
}

// explainSet speaks of the set's most urgent pod, unless the set has a failure of its own.
func (s *snapshot) explainSet(q query, set *pageSet, c *census) string {
	ref, found := c.troubled[set.Name]
	if !found || !set.Trouble || set.hasOwnFailure || !q.mayList(podResource) {
		return ""
	}

	p := s.findPod(ref.key)
	if p == nil {
		return ""
	}

	explanation := s.explainPod(q, p)
	if explanation == "" {
		return ""
	}

	explanation = "Pod " + p.pod.Name + ": " + explanation
	if set.State == workload.Stalled {
		return "The rollout has missed its deadline. " + explanation
	}

	return explanation
}

// explainEvent can explain only what the pod's status still says, since an event has no exit and no counts.
func (s *snapshot) explainEvent(q query, e *state.Event) string {
	key, isPod := strings.CutPrefix(e.Object, "pod ")
	if !isPod || !e.Warning || !q.mayList(podResource) {
		return ""
	}

	p := s.findPod(key)
	switch {
	case p == nil || p.pod.UID() != e.UID:
		return ""
	case e.Message == p.pod.Status.Message:
		return s.explainPod(q, p)
	case p.pod.Status.Exit != nil && e.Message == p.pod.Status.Exit.Message:
		return explainEnd(&p.pod.Status)
	}

	return ""
}
