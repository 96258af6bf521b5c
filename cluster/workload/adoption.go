package workload

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A set adopts and releases pods first in its plan, and in its index too. The rest of the plan then counts those pods
// as it counts any other.

// The labels by which Kubernetes tells which template and which Job a pod is from.
const (
	labelTemplateHash = "pod-template-hash"        // of a Deployment: the hash
	labelRevisionHash = "controller-revision-hash" // of a DaemonSet: the hash; of a StatefulSet: its name and the hash
	labelJobUID       = "batch.kubernetes.io/controller-uid"
	labelJobIndex     = "batch.kubernetes.io/job-completion-index"
)

// annotationWritten has the TemplateStatus.Written of a pod that has survived its set. By this hash a later set knows
// the pod for its own, even if a later reader gives the same template another name.
const annotationWritten = "clusterparts.github.io/written-template"

// foreignTemplate is the Origin.Template of an adopted pod whose template the set does not know.
const foreignTemplate = "adopted"

// selectsByUID reports whether the set is a Job whose pods get its UID as a label when they are admitted.
func (s *Set) selectsByUID() bool { return s.Kind == Job && s.Selector == nil && s.AdmitPods }

// podSelector returns the selector of the pods that the set of a row adopts, or nil.
func (s *Set) podSelector(owner string, created raftstore.Revision) *clusterparts.Selector {
	if s.selectsByUID() {
		// The label is valid.
		selector, _ := clusterparts.NewSelector(clusterparts.Labels{labelJobUID: schema.UID(owner, created, "")})
		return selector
	}
	return s.usableSelector()
}

// usableSelector ignores a selector that would release each pod that the set creates.
func (s *Set) usableSelector() *clusterparts.Selector {
	if s.Selector == nil || s.Selector.Empty() || s.Kind == CronJob || !s.Selector.Matches(s.Pod.Labels) {
		return nil
	}
	return s.Selector
}

// keepingSelector returns the selector that the set's own pods must keep matching, or nil. The result leaves out the
// labels whose values the set decides. Otherwise each new pod might be released, and replaced without end.
func (s *Set) keepingSelector() *clusterparts.Selector {
	selector := s.usableSelector()
	if selector == nil {
		return nil
	}

	overwritten := []string{LabelSet, LabelPodName, LabelPodIndex}
	added := slices.Concat(jobNameLabels, jobUIDLabels, []string{labelTemplateHash, labelRevisionHash, labelJobIndex})
	kept := slices.DeleteFunc(selector.Requirements(), func(r clusterparts.Requirement) bool {
		_, isInTemplate := s.Pod.Labels[r.Key]
		return slices.Contains(overwritten, r.Key) || slices.Contains(added, r.Key) && !isInTemplate
	})

	selector, _ = clusterparts.NewSelector(nil, kept...) // they were valid
	return selector
}

// strayTest returns the test for those of the set's pods that its selector no longer matches, or nil.
func (s *Set) strayTest() func(*Pod) bool {
	if s.selectsByUID() && s.Pod.Labels[labelJobUID]+s.Pod.Labels[jobUIDLabels[1]] == "" {
		return hasLeftItsJob
	}
	if selector := s.keepingSelector(); selector != nil {
		return func(p *Pod) bool { return !selector.Matches(p.Labels) }
	}
	return nil
}

// describeSelection changes when strayTest does.
func (s *Set) describeSelection() string {
	if s.selectsByUID() {
		return labelJobUID
	}
	if selector := s.keepingSelector(); selector != nil {
		return "selector " + selector.String()
	}
	return ""
}

// hasLeftItsJob goes by LabelSet for a pod that no admission has given the UID.
func hasLeftItsJob(p *Pod) bool {
	if uid := p.Labels[labelJobUID]; uid != "" {
		return uid != schema.UID(p.Owner, p.Origin.Created, "")
	}
	return p.Labels[LabelSet] == "" || p.Labels[jobUIDLabels[1]] != ""
}

// isOrphan reports whether a set may adopt the pod. In a set, a pod with the gate would be admitted as the template.
func (p *Pod) isOrphan() bool {
	isFree := p.Adoptable && p.Owner == "" && p.Origin.Kind == ""
	isSpokenFor := p.Status.Taken != nil || p.Protected || p.KeepFiles || !p.Expires.IsZero()
	return isFree && !isSpokenFor && p.Status.Stop != Delete && !slices.Contains(p.Gates, GateAdmission)
}

// settleOwnership does nothing for a retired set, which has its own rules.
func (r *plan) settleOwnership() {
	if r.status.Retirement != "" {
		return
	}

	r.releaseStrays()
	r.adoptReplicaSets()
	r.adoptOrphans()
	r.recognizeAdoptedPods()
}

func (r *plan) releaseStrays() {
	for _, number := range r.pods.strays.Keys() {
		p := r.pods.byNumber[number]

		// If the selector has changed, the pods of the earlier templates are to be replaced and not left running.
		template, isEarlier := r.in.History[p.Origin.Template]
		isEarlier = isEarlier && p.Origin.Template != r.hash
		if isEarlier && !r.set.isReplicaSet() && r.set.Selector != nil && !r.set.Selector.Matches(template.Labels) {
			continue
		}

		if !r.releasePod(p, p.WithoutSet()) {
			return
		}
	}
}

// releasePod reports whether the plan has room for the change. A pod that awaits admission is deleted instead.
func (r *plan) releasePod(p *indexedPod, released Pod) bool {
	if p.AwaitsAdmission() || r.deleted[p] {
		return r.deletePod(p)
	}
	if r.room == 0 {
		return false
	}

	r.room--
	released.Adoptable = true
	r.out.Release = append(r.out.Release, released)
	r.pods.dropPod(p.Name)
	r.reserveName(p.Name)
	return true
}

// orphanPod is releasePod for a set that goes. The pod takes along what a successor of the set needs to recognize it.
func (r *plan) orphanPod(p *indexedPod) {
	released := p.WithoutSet()
	if i := r.status.indexOfTemplate(p.Origin.Template); i >= 0 {
		t := &r.status.Templates[i]
		if label, value := r.labelOfTemplate(t); value != "" && released.Labels[label] == "" {
			released.Labels = withEntry(released.Labels, label, value)
		}
		if t.Written != "" && (p.Origin.Kind == StatefulSet || p.Origin.Kind == DaemonSet) {
			released.Annotations = withEntry(released.Annotations, annotationWritten, t.Written)
		}
	}

	r.releasePod(p, released)
}

// labelOfTemplate returns the label that the pods of a template have in Kubernetes' API. The value may be empty.
func (r *plan) labelOfTemplate(t *TemplateStatus) (label, value string) {
	switch kind := r.set.effectiveKind(); {
	case kind == StatefulSet:
		value = r.ref.Name + "-" + t.Hash
		if len(value) > 63 { // it would be no label
			value = ""
		}
		return labelRevisionHash, value
	case kind == DaemonSet:
		return labelRevisionHash, t.Hash
	case kind != Deployment || r.set.isReplicaSet():
		return "", ""
	case t.ReplicaSet.Name != "":
		return labelTemplateHash, t.ReplicaSet.HashLabel
	}

	return labelTemplateHash, t.Hash
}

func (r *plan) reserveName(name string) {
	if r.reserved == nil {
		r.reserved = map[string]bool{}
	}
	r.reserved[name] = true
}

func (r *plan) adoptOrphans() {
	if len(r.in.Orphans) == 0 {
		return
	}

	selector := r.set.podSelector(r.in.Owner, r.in.Created)
	for i := range r.in.Orphans {
		p := &r.in.Orphans[i]
		isSelected := selector != nil && p.Namespace == r.ref.Namespace && selector.Matches(p.Labels)
		if !isSelected || !p.isOrphan() || !r.adoptOrphan(p) {
			r.reserveName(p.Name)
		}
	}
}

// adoptOrphan reports whether the pod has a place in the set, and the plan has room for the change.
func (r *plan) adoptOrphan(p *Pod) bool {
	origin := Origin{Template: r.findTemplateOf(p), Number: -1}
	fits := true
	switch r.set.effectiveKind() {
	case Deployment: // in Kubernetes only its ReplicaSets adopt pods, and each of them selects a hash
		fits = !p.Finished() && (r.set.isReplicaSet() || origin.Template != foreignTemplate)
	case StatefulSet:
		ordinal, isNamed := strings.CutPrefix(p.Name, r.ref.Name+"-")
		origin.Index, fits = parseIndex(ordinal)
		origin.Number = origin.Index
		fits = fits && isNamed
	case DaemonSet:
		origin.Node = cmp.Or(p.Status.Node, pinnedNode(p))
		fits = origin.Node != ""
	case Job:
		origin.Template = r.hash
		if r.set.Indexed {
			origin.Index, fits = parseIndex(p.Labels[LabelPodIndex])
			fits = fits && origin.Index < r.set.Completions
		}
		fits = fits && r.status.Finished.IsZero()
	}

	return fits && r.adoptPod(p, origin)
}

// findTemplateOf returns the hash of the template that an orphan says it is from, or foreignTemplate.
func (r *plan) findTemplateOf(p *Pod) string {
	if written := p.Annotations[annotationWritten]; written != "" && written == r.written {
		return r.hash
	}

	known := r.status.Templates
	if r.status.indexOfTemplate(r.hash) < 0 {
		known = append(slices.Clip(known), TemplateStatus{Hash: r.hash})
	}

	for i := range known {
		if label, value := r.labelOfTemplate(&known[i]); value != "" && p.Labels[label] == value && !known[i].Deleted {
			return known[i].Hash
		}
	}

	return foreignTemplate
}

// recognizeAdoptedPods keeps an update from replacing the adopted pods whose template the set has got since.
func (r *plan) recognizeAdoptedPods() {
	foreign := r.pods.templates[foreignTemplate]
	if foreign == nil || r.hasRecognizedAll {
		return
	}

	r.hasRecognizedAll = true
	for _, number := range foreign.numbers.Keys() {
		p := r.pods.byNumber[number]
		origin := p.Origin
		origin.Template = r.findTemplateOf(p.Pod)
		if origin.Template == foreignTemplate {
			continue
		}

		r.hasRecognizedAll = false // the plan may not be written
		if !r.adoptPod(p.Pod, origin) {
			return
		}
	}
}

// parseIndex accepts only the spelling that a set gives an ordinal or a completion index.
func parseIndex(text string) (n int, ok bool) {
	n, err := strconv.Atoi(text)
	return n, err == nil && 0 <= n && n <= 2*maxPods && strconv.Itoa(n) == text
}

// pinnedNode returns the one node that a pod asks for by name, or "".
func pinnedNode(p *Pod) string {
	i := slices.IndexFunc(p.NodeAffinity, func(term scheduler.NodeTerm) bool { return len(term.Names) > 0 })
	if i < 0 {
		return ""
	}

	names := p.NodeAffinity[i].Names
	if last := names[len(names)-1]; last.Operator == clusterparts.OpIn && len(last.Values) == 1 {
		return last.Values[0]
	}
	return ""
}

// adoptPod reports whether the plan has room for the change. A negative origin.Number stands for the next free number.
func (r *plan) adoptPod(p *Pod, origin Origin) bool {
	if r.room == 0 {
		return false
	}
	r.room--

	origin.Kind, origin.Created = r.set.effectiveKind(), r.in.Created
	if origin.Number < 0 {
		origin.Number = r.pods.numbers.firstMissing(r.nextNumber)
		r.nextNumber = origin.Number + 1
	}

	adopted := *p
	adopted.joinSet(r.in.Owner, shortenSetName(r.ref.Name), origin)
	r.out.Adopt = append(r.out.Adopt, adopted)
	r.pods.putPod(&adopted)
	r.noteName(p.Name)
	return true
}

// joinSet changes nothing that [Pod.WithoutSet] does not undo, and nothing that a running pod would notice.
func (p *Pod) joinSet(owner, setName string, origin Origin) {
	if p.Origin.Kind == "" && origin.Kind != Job { // a Job may have to count the eviction
		// A pod that asks for one node could not move, and would never be replaced.
		p.DeleteOnEviction = p.DeleteOnEviction && origin.Kind != DaemonSet && pinnedNode(p) != ""
	}

	p.Owner, p.Origin = owner, origin
	p.Labels = withEntry(p.Labels, LabelSet, setName)
	p.Adoptable = false
}
