package scheduler

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// A pod that waits for a node is a request, and is rejected for any fault. A node or a bound pod exists whether or not
// it is valid here: rejecting the pod would promise its resources twice, and rejecting the node would lose its pods.
// These are salvaged: reduced to their valid fields, with the paths of the others in Unread.

// fieldPaths lists fields in Kubernetes' notation.
type fieldPaths []string

func pathsOfFaults(faults ...[]manifest.Fault) (paths fieldPaths) {
	for _, f := range slices.Concat(faults...) {
		paths = append(paths, f.Path)
	}
	return paths
}

// hasAny reports whether one of the fields itself is listed.
func (l fieldPaths) hasAny(fields ...string) bool {
	return slices.ContainsFunc(l, func(path string) bool { return slices.Contains(fields, path) })
}

// mentionsAny reports whether a path contains one of the parts.
func (l fieldPaths) mentionsAny(parts ...string) bool {
	return slices.ContainsFunc(l, func(path string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(path, part) })
	})
}

func (l fieldPaths) affectsIdentity() bool {
	return l.hasAny("", "apiVersion", "kind", "metadata.name", "metadata.namespace", "spec.nodeName")
}

func (l fieldPaths) affectsRequests() bool {
	return slices.ContainsFunc(l, enclosesRequests) ||
		l.mentionsAny(".resources.requests", ".resources.limits", ".allocatedResources", "spec.overhead")
}

// enclosesRequests reports whether a path is that of a list of containers, a whole container, or all resources of one.
func enclosesRequests(path string) bool {
	list := strings.TrimRight(path, "[0123456789]")
	return list == "spec.containers" || list == "spec.initContainers" || strings.HasSuffix(path, ".resources")
}

// affectsPlacement reports whether a pod with these unread fields may not fit on a node that passes all filters.
func (l fieldPaths) affectsPlacement() bool {
	return l.affectsRequests() ||
		l.mentionsAny("spec.affinity", "spec.nodeSelector", pathTolerations, pathSpread, ".ports",
			"spec.resourceClaims", "spec.volumes")
}

func (l fieldPaths) isAllStatus() bool {
	return !slices.ContainsFunc(l, func(path string) bool { return !strings.HasPrefix(path, "status.") })
}

func (l fieldPaths) mergedWith(unread []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(slices.Clone(unread), l...))))
}

// validateOrSalvage leaves p valid, or returns all its faults, including those found while decoding it. It does not
// write to the maps and slices that p came with.
func (p *Pod) validateOrSalvage(decoding []manifest.Fault) error {
	c := p.findFaults()
	if len(decoding)+len(c.Faults) == 0 {
		return nil
	}

	unread := pathsOfFaults(decoding, c.Faults)
	isFact := p.Node != "" || p.Finished || unread.isAllStatus()
	if !isFact || unread.affectsIdentity() {
		return decodingError(c.Object, append(decoding, c.Faults...))
	}

	p.dropInvalidFields(pathsOfFaults(c.Faults))
	p.Unread = unread.mergedWith(p.Unread)
	return nil
}

func (p *Pod) dropInvalidFields(invalid fieldPaths) {
	p.Labels, p.NodeSelector = validLabels(p.Labels), validLabels(p.NodeSelector)
	p.salvageRequests()
	p.salvageTolerations(invalid)
	p.NodeAffinity = validElements(p.NodeAffinity, pathNodeAffinity, invalid)
	p.PreferNodes = validElements(p.PreferNodes, pathPreferNodes, invalid)
	p.PodAffinity = validElements(p.PodAffinity, pathPodAffinity, invalid)
	p.PodAntiAffinity = validElements(p.PodAntiAffinity, pathPodAntiAffinity, invalid)
	p.PreferPods = validElements(p.PreferPods, pathPreferPods, invalid)
	p.Spread = validElements(p.Spread, pathSpread, invalid)

	p.HostPorts = validElements(p.HostPorts, pathHostPorts, invalid)
	p.Replaces = validElements(p.Replaces, pathReplaces, invalid)
	p.Gates = validElements(p.Gates, pathGates, invalid)
	for path, name := range map[string]*string{
		pathGang:      &p.Gang,
		pathNominated: &p.Nominated,
		pathOwners:    &p.DaemonSet,
	} {
		if invalid.hasAny(path) {
			*name = ""
		}
	}
}

// salvageRequests rounds a share of one device or more up to whole devices.
func (p *Pod) salvageRequests() {
	p.Requests = validAmounts(p.Requests)
	delete(p.Requests, ResourcePods)
	switch s := p.Share; {
	case s.Resource == "" || s.Resource == ResourcePods || s.Milli < 1:
		p.Share = Share{}
	case s.Milli >= engine.WholeDevice:
		devices := (int64(s.Milli) + engine.WholeDevice - 1) / engine.WholeDevice
		p.Requests[s.Resource], p.Share = min(p.Requests[s.Resource]+devices, maxAmount), Share{}
	case s.Device < 0 || p.Node == "":
		p.Share.Device = 0
	}
}

// salvageTolerations lets an invalid toleration match every NoExecute taint of its key, so that no pod is evicted for a
// taint that it may tolerate.
func (p *Pod) salvageTolerations(invalid fieldPaths) {
	var kept []Toleration
	for i, t := range p.Tolerations {
		switch {
		case !invalid.mentionsAny(elementPath(pathTolerations, i)):
			kept = append(kept, t)
		case t.Effect != NoSchedule && t.Effect != PreferNoSchedule:
			kept = append(kept, Toleration{Key: t.Key, Operator: OpExists, Effect: NoExecute, Seconds: t.Seconds})
		}
	}

	p.Tolerations = kept
}

// keepKnownRequests raises the requests of a bound pod to their previous values, and keeps its share, if some cannot be
// read.
func (s *sharedState) keepKnownRequests(p *Pod) {
	if len(p.Unread) == 0 || !fieldPaths(p.Unread).affectsRequests() {
		return
	}

	if old := s.lookupPod(p.Ref()); old != nil && p.Node != "" && old.Node == p.Node {
		known := exportPod(old)
		p.Requests, p.Share = validAmounts(p.Requests), cmp.Or(p.Share, known.Share)
		for name, amount := range known.Requests {
			p.Requests[name] = max(p.Requests[name], amount)
		}
	}
}

// validateOrSalvage is like that of Pod. A node without any valid amount has nothing to count, and is rejected.
func (n *Node) validateOrSalvage(decoding []manifest.Fault) error {
	c := n.findFaults()
	if len(decoding)+len(c.Faults) == 0 {
		return nil
	}

	unread, amounts := pathsOfFaults(decoding, c.Faults), validAmounts(n.Allocatable)
	// Capping would promise too much.
	maps.DeleteFunc(amounts, func(name string, _ int64) bool { return n.Allocatable[name] > maxAmount })
	if unread.affectsIdentity() || len(amounts) == 0 {
		return decodingError(c.Object, append(decoding, c.Faults...))
	}

	n.Labels, n.Allocatable, n.Unread = validLabels(n.Labels), amounts, unread.mergedWith(n.Unread)
	if unread.hasAny("spec", "spec.taints", "spec.unschedulable", "status.allocatable", "status.allocatable[pods]") {
		n.Unschedulable = true // these fields keep pods away
	}

	n.salvageTaints()
	return nil
}

// salvageTaints errs on the side of keeping new pods away, and never of evicting.
func (n *Node) salvageTaints() {
	var kept []Taint
	for _, t := range n.Taints {
		if !t.Effect.isKnown() {
			t.Effect = NoSchedule
		}
		switch i := slices.IndexFunc(kept, t.sameKeyAndEffect); {
		case t.Key == "" || i >= 0 && kept[i].Value != t.Value:
			n.Unschedulable = true
		case i < 0:
			kept = append(kept, t)
		}
	}

	n.Taints = kept
}

func validElements[T any](list []T, path string, invalid fieldPaths) (kept []T) {
	for i, v := range list {
		if !invalid.mentionsAny(elementPath(path, i)) {
			kept = append(kept, v)
		}
	}
	return kept
}

func validLabels(labels clusterparts.Labels) clusterparts.Labels {
	labels = maps.Clone(labels)
	maps.DeleteFunc(labels, func(k, v string) bool {
		return manifest.LabelKey(k) != "" || manifest.LabelValue(v) != ""
	})
	return labelsOrNil(labels)
}

// validAmounts returns a new map without negative amounts, and with excessive ones capped.
func validAmounts(r Resources) Resources {
	valid := Resources{}
	for name, amount := range r {
		if name != "" && amount >= 0 {
			valid[name] = min(amount, maxAmount)
		}
	}
	return valid
}
