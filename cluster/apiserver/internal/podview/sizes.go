package podview

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"hash/maphash"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A resized pod shows up to three sizes: the spec has the one that was last asked for, allocatedResources the granted
// one, and the resources in the status the one that runs. Each is laid over the spec that the pod was created with.

// shownSize has the fields of a spec that a resize changes, under their names in a spec. It is not modified.
type shownSize struct {
	Resources      *corev1.ResourceRequirements `json:"resources,omitempty"`
	InitContainers []shownContainerSize         `json:"initContainers,omitempty"`
	Containers     []shownContainerSize         `json:"containers"`
}

type shownContainerSize struct {
	Name         string                         `json:"name"`
	Resources    corev1.ResourceRequirements    `json:"resources"`
	ResizePolicy []corev1.ContainerResizePolicy `json:"resizePolicy,omitempty"`
}

// writtenSize is a size as a client has written it, which says more than the row's size does.
type writtenSize struct {
	Of   string    `json:"of"` // hashSize of the row's size
	Size shownSize `json:"size"`
}

// hashSize is stored in side rows.
func hashSize(s *workload.Size) string {
	sum := sha256.Sum256(kube.Encode(s))
	return hex.EncodeToString(sum[:8])
}

func decodeSize(spec []byte) *shownSize {
	size := &shownSize{}
	_ = json.Unmarshal(spec, size) // it was encoded
	return size
}

// noteResize adds the size that the row has just begun to want, and drops those that the row has no more.
func (w *written) noteResize(r *workload.ResizeStatus, spec *corev1.PodSpec) {
	w.Sizes = slices.DeleteFunc(w.Sizes, func(kept writtenSize) bool {
		return !slices.ContainsFunc([]*workload.Size{r.Granted, r.Previous}, func(s *workload.Size) bool {
			return s != nil && hashSize(s) == kept.Of
		})
	})

	w.Sizes = append(w.Sizes, writtenSize{hashSize(r.Wanted), *decodeSize(kube.Encode(spec))})
}

// findSize returns how one of the row's sizes is shown. first is the size of the spec that the pod was created with.
func (s *stored) findSize(size *workload.Size, first *shownSize) *shownSize {
	if size == nil || size.Generation == 0 {
		return first
	}

	hash := hashSize(size)
	if i := slices.IndexFunc(s.written.Sizes, func(w writtenSize) bool { return w.Of == hash }); i >= 0 {
		return &s.written.Sizes[i].Size
	}

	return first.resizedFromGo(&s.Status.Resize.Written, size)
}

// resizedFromGo changes only the amounts in which two sizes of the row differ, since a row cannot say all of a spec.
func (s *shownSize) resizedFromGo(from, to *workload.Size) *shownSize {
	resize := func(all []shownContainerSize) []shownContainerSize {
		all = slices.Clone(all)
		for i := range all {
			c := &all[i]
			had, has := from.Container(c.Name), to.Container(c.Name)
			c.Resources.Requests = changeAmounts(c.Resources.Requests, had.Requests, has.Requests)
			c.Resources.Limits = changeAmounts(c.Resources.Limits, had.Limits, has.Limits)
			if !slices.Equal(had.RestartOnResize, has.RestartOnResize) {
				c.ResizePolicy = showResizePolicy(has.RestartOnResize)
			}
		}

		return all
	}

	resized := &shownSize{s.Resources, resize(s.InitContainers), resize(s.Containers)}
	if len(to.SharedLimits) > 0 {
		resized.Resources = new(*cmp.Or(s.Resources, &corev1.ResourceRequirements{}))
		resized.Resources.Limits = changeAmounts(resized.Resources.Limits, from.SharedLimits, to.SharedLimits)
	}

	return resized
}

func changeAmounts(list corev1.ResourceList, from, to map[string]int64) corev1.ResourceList {
	changed := corev1.ResourceList{}
	for _, name := range resizable {
		if amount, has := list[name]; has {
			changed[name] = amount
		}
		if amount := to[string(name)]; amount != from[string(name)] {
			changed[name], _ = resource.ParseQuantity(scheduler.FormatQuantity(string(name), amount)) // it is one
		}
	}

	return withResizable(list, changed)
}

func showResizePolicy(restarts []string) (policies []corev1.ContainerResizePolicy) {
	for _, name := range restarts {
		policies = append(policies, corev1.ContainerResizePolicy{
			ResourceName:  corev1.ResourceName(name),
			RestartPolicy: corev1.RestartContainer,
		})
	}
	return policies
}

func (s *shownSize) container(name string) (found *shownContainerSize) {
	for _, list := range [][]shownContainerSize{s.Containers, s.InitContainers} {
		if i := slices.IndexFunc(list, func(c shownContainerSize) bool { return c.Name == name }); i >= 0 {
			return &list[i]
		}
	}
	return &noContainerSize
}

var noContainerSize shownContainerSize

// putInto replaces the size of a spec. The spec then shares the size's maps.
func (s *shownSize) putInto(spec *corev1.PodSpec) {
	spec.Resources = s.Resources
	for _, list := range []*[]corev1.Container{&spec.InitContainers, &spec.Containers} {
		*list = slices.Clone(*list)
		for i := range *list {
			c := &(*list)[i]
			size := s.container(c.Name)
			c.Resources, c.ResizePolicy = size.Resources, size.ResizePolicy
		}
	}
}

func (s shownSpec) decode() (spec corev1.PodSpec) {
	_ = json.Unmarshal(s.JSON, &spec) // it was encoded
	spec.NodeName = s.Node
	return spec
}

// findFirstSize spares most reads the decoding of a spec.
func (v *view) findFirstSize(spec shownSpec) *shownSize {
	if !keys.MayMention(spec.JSON, "requests") && !keys.MayMention(spec.JSON, "limits") &&
		!keys.MayMention(spec.JSON, "resizePolicy") {
		return &noSize
	}

	key := maphash.Bytes(specSeed, spec.JSON)
	size, isKnown := v.sizes.get(key)
	if !isKnown {
		size = decodeSize(spec.JSON)
		v.sizes.put(key, size, 1024*(len(size.Containers)+len(size.InitContainers)))
	}

	return size
}

var noSize shownSize

// podSizes are the sizes that a pod shows.
type podSizes struct{ wanted, granted, running *shownSize }

func (v *view) findSizes(s *stored, first shownSpec) podSizes {
	r := s.Status.Resize
	if r == nil && s.Status.Node == "" { // its status shows no size, so a create need not decode one
		return podSizes{&noSize, &noSize, &noSize}
	}
	if r == nil {
		size := v.findFirstSize(first)
		return podSizes{size, size, size}
	}

	size := decodeSize(first.JSON)
	granted := s.findSize(r.Granted, size)
	sizes := podSizes{granted, granted, granted}
	if r.Pending() {
		sizes.wanted = s.findSize(r.Wanted, size)
	}
	if r.InProgress() {
		sizes.running = s.findSize(r.Previous, size)
	}

	return sizes
}

// resizeSpec returns the spec that a resized pod shows.
func (sizes podSizes) resizeSpec(first shownSpec) shownSpec {
	spec := first.decode()
	sizes.wanted.putInto(&spec)
	return showSpec(spec)
}

// describe adds the sizes to the status of a pod that has a node. The status then shares their maps.
func (sizes podSizes) describe(status *corev1.PodStatus) {
	for _, list := range []*[]corev1.ContainerStatus{&status.InitContainerStatuses, &status.ContainerStatuses} {
		for i := range *list {
			c := &(*list)[i]
			c.AllocatedResources = sizes.granted.container(c.Name).Resources.Requests
			c.Resources = &sizes.running.container(c.Name).Resources
		}
	}

	status.Resources = sizes.running.Resources
	if granted := sizes.granted.Resources; granted != nil {
		status.AllocatedResources = granted.Requests
	}
}

// describeResize replaces the conditions of a resize, which a client may have written back.
func describeResize(p *workload.Pod, generation int64, status *corev1.PodStatus) {
	r := p.Status.Resize
	if r == nil {
		return
	}

	status.Conditions = slices.DeleteFunc(slices.Clone(status.Conditions), func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodResizePending || c.Type == corev1.PodResizeInProgress
	})

	if p.Finished() {
		return
	}

	if r.Pending() && r.Reason == "" && p.Status.Node != "" {
		status.ObservedGeneration = generation - 1
	} else if r.Pending() && r.Reason != "" {
		c := newCondition(corev1.PodResizePending, true, r.Asked)
		c.Reason, c.Message, c.ObservedGeneration = string(r.Reason), r.Message, generation
		status.Conditions = append(status.Conditions, c)
	}

	if r.InProgress() {
		c := newCondition(corev1.PodResizeInProgress, true, r.Since)
		c.ObservedGeneration = generation
		if r.Pending() {
			c.ObservedGeneration--
		}
		if r.Report.Failure != "" && !r.Pending() { // it would pass for that of the later request
			c.Reason, c.Message = corev1.PodReasonError, r.Report.Failure
		}

		status.Conditions = append(status.Conditions, c)
	}
}

// RaiseToStatus gives a pod's spec each amount that its status has more of. So a quota goes on counting what a pod has
// not given back yet. RaiseToStatus modifies no map.
func RaiseToStatus(p *corev1.Pod) {
	raise := func(r *corev1.ResourceRequirements, allocated corev1.ResourceList, running *corev1.ResourceRequirements) {
		running = cmp.Or(running, &corev1.ResourceRequirements{})
		r.Requests = raiseResizable(raiseResizable(r.Requests, allocated), running.Requests)
		r.Limits = raiseResizable(r.Limits, running.Limits)
	}

	statuses := slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses)
	for _, list := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for i := range list {
			c := &list[i]
			j := slices.IndexFunc(statuses, func(s corev1.ContainerStatus) bool { return s.Name == c.Name })
			if j >= 0 {
				raise(&c.Resources, statuses[j].AllocatedResources, statuses[j].Resources)
			}
		}
	}

	if p.Spec.Resources != nil {
		p.Spec.Resources = new(*p.Spec.Resources)
		raise(p.Spec.Resources, p.Status.AllocatedResources, p.Status.Resources)
	}
}

func raiseResizable(list, floor corev1.ResourceList) corev1.ResourceList {
	raised := withResizable(nil, list)
	for name, amount := range raised {
		if least := floor[name]; least.Cmp(amount) > 0 {
			raised[name] = least
		}
	}
	return withResizable(list, raised)
}

// encodeHeldSpec returns the spec of a resized pod as RaiseToStatus leaves it.
func (v *view) encodeHeldSpec(s *stored, first shownSpec) []byte {
	sizes := v.findSizes(s, first)
	pod := &corev1.Pod{Spec: first.decode(), Status: *describeStatus(s.Pod)}
	sizes.wanted.putInto(&pod.Spec)
	if s.Status.Node != "" {
		sizes.describe(&pod.Status)
	}

	RaiseToStatus(pod)
	return kube.Encode(&pod.Spec)
}
