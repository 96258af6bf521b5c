package kube

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// EffectiveRequests returns what the pod takes of a node, like PodRequests in Kubernetes' component-helpers: the total
// of its containers, overridden by pod-level requests, plus the overhead.
func (p *Pod) EffectiveRequests(l *[]manifest.Fault) map[string]int64 {
	s := &p.Spec
	var resize resizeStatus
	if s.NodeName != "" {
		resize = p.Status.parseResize(l)
	}

	desired := s.containerRequests(l)
	sum := resize.containerTotal(s, desired)
	for name, v := range resize.podLevelTotal(s.podLevelRequests(desired, l)) {
		if isPodLevelResource(name) {
			sum[name] = v
		}
	}

	addSaturating(sum, s.Overhead.Parse("spec.overhead", l))
	maps.DeleteFunc(sum, func(_ string, v int64) bool { return v == 0 })
	if len(sum) == 0 {
		return nil
	}

	return sum
}

func (s *PodSpec) containerRequests(l *[]manifest.Fault) map[*Container]map[string]int64 {
	requests := map[*Container]map[string]int64{}
	read := func(kind string, list []Container) {
		for i := range list {
			requests[&list[i]] = list[i].Resources.wholeRequests(fmt.Sprintf("spec.%s[%d].resources", kind, i), l)
		}
	}
	read("containers", s.Containers)
	read("initContainers", s.InitContainers)
	return requests
}

// podLevelRequests lets a pod-level limit act as a request only if no container requests that resource.
func (s *PodSpec) podLevelRequests(containers map[*Container]map[string]int64, l *[]manifest.Fault) map[string]int64 {
	all := s.Resources.wholeRequests("spec.resources", l)
	for _, requests := range containers {
		for name := range requests {
			if s.Resources.Requests[name] == nil {
				delete(all, name)
			}
		}
	}
	return all
}

func isPodLevelResource(name string) bool {
	return name == "cpu" || name == "memory" || strings.HasPrefix(name, "hugepages-")
}

// sumContainers returns the sum over containers and sidecars, or the peak during initialization if that is higher.
func (s *PodSpec) sumContainers(requests func(*Container) map[string]int64) map[string]int64 {
	running, initPeak := map[string]int64{}, map[string]int64{}
	for i := range s.InitContainers {
		c := &s.InitContainers[i]
		turn := maps.Clone(running) // sidecars that started earlier run at the same time
		addSaturating(turn, requests(c))
		raiseAmounts(initPeak, turn)
		if c.IsSidecar() {
			running = turn
		}
	}

	for i := range s.Containers {
		addSaturating(running, requests(&s.Containers[i]))
	}

	return raiseAmounts(running, initPeak)
}

// raiseAmounts sets each amount of peak to its maximum over all arguments, and returns peak.
func raiseAmounts(peak map[string]int64, others ...map[string]int64) map[string]int64 {
	for _, r := range others {
		for name, v := range r {
			peak[name] = max(peak[name], v)
		}
	}
	return peak
}

// wholeAmounts is Parse without device shares.
func (q Quantities) wholeAmounts(path string, l *[]manifest.Fault) map[string]int64 {
	all, r := q.Parse(path, l), Resources{Requests: q}
	maps.DeleteFunc(all, func(name string, _ int64) bool { return r.fractionalRequest(name) > 0 })
	return all
}

// wholeRequests returns one container's requests, without device shares. A missing request defaults to the limit.
func (r *Resources) wholeRequests(path string, l *[]manifest.Fault) map[string]int64 {
	all := r.Limits.Parse(path+".limits", l)
	if all == nil {
		all = map[string]int64{}
	}

	maps.Copy(all, r.Requests.Parse(path+".requests", l))
	for name := range all {
		if r.fractionalRequest(name) > 0 {
			delete(all, name)
		}
	}

	return all
}

// fractionalRequest returns the thousandths of a request for less than one unit of an extended resource, or else 0.
func (r *Resources) fractionalRequest(name string) int64 {
	if !strings.Contains(name, "/") {
		return 0
	}

	q := r.Requests
	if q[name] == nil {
		q = r.Limits
	}

	n, err := ParseQuantity("cpu", q.unquotedValue(name))
	if err == nil && n > 0 && n < 1000 {
		return n
	}

	return 0
}

// DeviceShare returns the pod's effective request for a fraction of a device, in thousandths. At most one resource may
// have one.
func (s *PodSpec) DeviceShare(l *[]manifest.Fault) (resource string, milli int64) {
	part := func(list string, i int, r *Resources) int64 {
		for _, name := range slices.Concat(slices.Sorted(maps.Keys(r.Requests)), slices.Sorted(maps.Keys(r.Limits))) {
			if r.fractionalRequest(name) == 0 || name == resource {
				continue
			}
			if resource != "" {
				*l = append(*l, manifest.Fault{
					Path:   fmt.Sprintf("spec.%s[%d].resources.requests[%s]", list, i, name),
					Reason: "a pod can request a fraction of only one device",
				})
			}

			resource = name
		}

		return r.fractionalRequest(resource)
	}

	for i := range s.Containers {
		milli += part("containers", i, &s.Containers[i].Resources)
	}

	sidecars, initPeak := int64(0), int64(0)
	for i := range s.InitContainers {
		c := &s.InitContainers[i]
		n := part("initContainers", i, &c.Resources)
		initPeak = max(initPeak, sidecars+n)
		if c.IsSidecar() {
			sidecars += n
			milli += n
		}
	}

	return resource, max(milli, initPeak)
}

// addSaturating adds r to sum. On overflow the result is MaxInt64, which validation rejects.
func addSaturating(sum, r map[string]int64) {
	for name, v := range r {
		if sum[name] > math.MaxInt64-v {
			sum[name] = math.MaxInt64
		} else {
			sum[name] += v
		}
	}
}
