package kube

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// resizeStatus is what a pod's status says about its resources. They differ from the spec during an in-place resize
// (KEP-1287).
type resizeStatus struct {
	infeasible bool // the node will never grant what the spec asks for
	pod        heldResources
	containers map[string]heldResources // by name
}

// heldResources are the requests that the kubelet has admitted, and those that the runtime has applied. nil: not
// reported.
type heldResources struct{ allocated, actuated map[string]int64 }

type resourceStatus struct {
	Name               string
	AllocatedResources Quantities
	Resources          struct{ Requests Quantities }
}

func (s *resourceStatus) parseHeld(path string, l *[]manifest.Fault) heldResources {
	return heldResources{
		s.AllocatedResources.wholeAmounts(path+".allocatedResources", l),
		s.Resources.Requests.wholeAmounts(path+".resources.requests", l),
	}
}

// decodeLoosely decodes the fields of raw that into has, and accepts any others.
func decodeLoosely(path string, raw unread, into any, l *[]manifest.Fault) {
	if len(raw) > 0 && json.Unmarshal(raw, into) != nil {
		*l = append(*l, manifest.Fault{Path: path, Reason: "has a value of the wrong type"})
	}
}

func (s *PodStatus) parseResize(l *[]manifest.Fault) resizeStatus {
	var pod resourceStatus
	decodeLoosely("status.allocatedResources", s.AllocatedResources, &pod.AllocatedResources, l)
	decodeLoosely("status.resources", s.Resources, &pod.Resources, l)
	r := resizeStatus{
		infeasible: s.isResizeInfeasible(l),
		pod:        pod.parseHeld("status", l),
		containers: map[string]heldResources{},
	}

	read := func(path string, raw unread) {
		var list []resourceStatus
		decodeLoosely(path, raw, &list, l)
		for i, c := range list {
			r.containers[c.Name] = c.parseHeld(fmt.Sprintf("%s[%d]", path, i), l)
		}
	}

	read("status.initContainerStatuses", s.InitContainerStatuses)
	read("status.containerStatuses", s.ContainerStatuses)
	return r
}

// isResizeInfeasible reads the condition, and status.resize, which older kubelets write instead.
func (s *PodStatus) isResizeInfeasible(l *[]manifest.Fault) bool {
	type condition struct{ Type, Reason string }
	var conditions []condition
	decodeLoosely("status.conditions", s.Conditions, &conditions, l)
	return slices.Contains(conditions, condition{"PodResizePending", "Infeasible"}) ||
		string(s.Resize) == `"Infeasible"`
}

// containerTotal returns the largest of the containers' desired, allocated and actuated totals. Totals are compared,
// not single containers, so that moving CPU from one container to another takes no more of the node.
func (r *resizeStatus) containerTotal(s *PodSpec, desired map[*Container]map[string]int64) map[string]int64 {
	if r.infeasible {
		desired = nil
	}

	total := s.sumContainers(func(c *Container) map[string]int64 { return desired[c] })
	held := r.pod
	if held.allocated == nil || held.actuated == nil {
		if len(r.containers) == 0 {
			return total
		}

		allocated := func(c *Container) map[string]int64 {
			return reportedOr(r.containers[c.Name].allocated, desired[c])
		}

		actuated := func(c *Container) map[string]int64 {
			return reportedOr(r.containers[c.Name].actuated, allocated(c))
		}

		held = heldResources{s.sumContainers(allocated), s.sumContainers(actuated)}
	}

	return raiseAmounts(total, held.allocated, held.actuated)
}

// podLevelTotal is like containerTotal for pod-level requests.
func (r *resizeStatus) podLevelTotal(desired map[string]int64) map[string]int64 {
	if len(desired) == 0 || r.pod.actuated == nil {
		return desired
	}
	if r.infeasible {
		desired = nil
	}
	return raiseAmounts(map[string]int64{}, desired, r.pod.allocated, r.pod.actuated)
}

func reportedOr(reported, fallback map[string]int64) map[string]int64 {
	if len(reported) == 0 {
		return fallback
	}
	return reported
}
