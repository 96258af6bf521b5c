package workload

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Input is all that [Plan] knows. Key, Set and Now are required.
type Input struct {
	Key     string             // the set's namespace/name
	Owner   string             // the store key of its row, for Pod.Owner
	Created raftstore.Revision // of that row
	Set     Set
	Now     time.Time

	Status  Status         // from the previous plan; zero at first
	History map[string]Pod // the earlier templates that Status.Templates lists, by hash
	Pods    []Pod          // the set's pods, as earlier plans made them and with their present status

	// Orphans are pods without a set. The set adopts those that are Adoptable and that its Selector matches, and gives
	// the names of the others to no new pod.
	Orphans []Pod

	Nodes    []scheduler.Node    // for a DaemonSet
	Jobs     map[string]Status   // for a CronJob: its jobs, by name
	Readings map[string]Readings // for Set.Autoscale, by metric
	Budgets  []scheduler.Budget  // how many ready pods an update may take away
	Leaving  []string            // for a Deployment: the names of its pods whose nodes are drained

	// Taken is how many of a Deployment's pods are taken, as in [Status], and Takers how many callers wait for a pod.
	Taken, Takers int

	// Limit is the largest number of pods that one plan changes, so that the changes fit one transaction. Later plans
	// do the rest. Default: no limit.
	Limit int

	replicaSets []*foundReplicaSet     // for a Deployment of Tables.Manifests
	evensOut    bool                   // Leaving is for Set.Rebalance
	isNameTaken func(name string) bool // see hasPodNamed; may be nil

	recentTakes  recentTakes
	wasTakenFrom bool // even if that pod is gone
}

// Changes bring a set closer to its desired state. Apply all of the changes together with Status, or none of them.
type Changes struct {
	Create []Pod
	Delete []Pod // to be stopped, those of a failed Job with [Fail]; the rows of finished pods are to be removed
	// Adopt and Release have the pods whose owner changes, as the pods are afterwards. Apply them first, since Delete
	// may have a pod that is adopted. A set adopts a pod again when it comes to know the pod's template.
	Adopt, Release []Pod

	CreateClaims []Claim  // unless they exist
	DeleteClaims []string // names in the set's namespace, like those of the jobs
	CreateJobs   map[string]Set
	DeleteJobs   []string
	ReleaseJobs  []string // these jobs lose their Owner
	Expired      bool     // the Job's TTL is over: its row is to be deleted

	// Surges means that the Deployment replaces the ready pods of Input.Leaving itself, each once its successor is
	// available. Otherwise the caller must evict those pods.
	Surges bool

	Status Status
	Again  time.Duration // when to plan again if nothing changes; 0: never

	leaving        []string // the names of the pods that wait for their successors, sorted
	waitsForBudget bool
	disruptions    *disruptions // nil unless a controller has planned, and pods are deleted
	isFull         bool         // the plan has used up Input.Limit
	waitingJobs    []string     // those of DeleteJobs that go only because they await admission
	replicaSets    []replicaSetAdoption
	leftTemplate   TemplateStatus // becomes a ReplicaSet; zero for none
}

// changesRows reports whether the plan writes more than its status.
func (c *Changes) changesRows() bool {
	pods := len(c.Create) + len(c.Delete) + len(c.Adopt) + len(c.Release)
	sets := len(c.CreateJobs) + len(c.DeleteJobs) + len(c.ReleaseJobs) + len(c.replicaSets)
	return pods+sets > 0 || c.Expired || c.leftTemplate.Hash != ""
}

// Plan compares a set with its pods, and returns the pods to create and delete. Plan is pure: it uses no clock and no
// I/O, does not modify its input, and gives the same result for the same input. Call Plan again after each change of
// the input.
//
// Plan takes time in proportion to the number of pods. The controller of an [Owner] keeps the pods indexed between
// plans, so its cost depends only on the changes. The error joins a *clusterparts.FieldError for each invalid field.
func Plan(in Input) (Changes, error) {
	if err := validateSet(in.Key, &in.Set); err != nil {
		return Changes{}, err
	}
	if min(in.Taken, in.Takers) < 0 {
		return Changes{}, fieldError("Input", in.Key, "", "Taken and Takers must not be negative")
	}

	in.Set.keepEarlierPolicy(&in.Status)
	p := newPlanner(&in.Set, in.Status.Templates...)
	for i := range in.Pods {
		p.pods.putPod(&in.Pods[i])
	}

	for _, n := range in.Nodes {
		p.setNode(n.Name, &n)
	}

	budgets := slices.Clone(in.Budgets)
	return p.planChanges(in, func(pod *Pod) string { return spendBudgets(budgets, pod) }), nil
}

// spendBudgets takes one disruption from each budget that selects the pod, or returns the key of one that has none
// left.
func spendBudgets(budgets []scheduler.Budget, pod *Pod) (exhausted string) {
	var selecting []*scheduler.Budget
	for i := range budgets {
		if b := &budgets[i]; b.Namespace == pod.Namespace && b.Selector.Matches(pod.Labels) {
			if b.Allowed <= 0 {
				return b.Key()
			}
			selecting = append(selecting, b)
		}
	}

	for _, b := range selecting {
		b.Allowed--
	}

	return ""
}

// planner is what stays between the plans of one set while the Set itself does not change.
type planner struct {
	hash     string // the name of the set's template
	content  string // Set.templateHash
	written  string // Set.writtenHash
	sum      string // Set.admissionSum
	selects  string // Set.describeSelection
	pods     *podIndex
	daemons  *daemonIndex // only for a DaemonSet
	indexes  *jobIndexes  // only for an indexed Job
	failures *jobFailures // only for a Job with a Policy

	hasRecognizedAll bool // no pod of foreignTemplate is from a template that the set knows
}

func newPlanner(s *Set, stored ...TemplateStatus) *planner {
	p := &planner{content: s.templateHash(), written: s.writtenHash(), sum: s.admissionSum()}
	p.pods = newPodIndex(s.MinReady)
	p.hash = p.findName(s.effectiveKind(), stored)

	p.selects = s.describeSelection()
	p.pods.isStray = s.strayTest()
	switch {
	case s.Kind == DaemonSet:
		p.daemons = newDaemonIndex(s.Pod, p.hash)
		p.pods.onAddOrCut = p.daemons.tallyDaemonPod
	case s.Kind == Job && s.Indexed:
		p.indexes = &jobIndexes{pods: map[int]int{}, awaitsEnd: s.Policy.replacesAfterStop()}
		p.pods.onAddOrCut = p.indexes.tallyJobPod
	}

	if s.Kind == Job && s.Policy != nil {
		p.failures = &jobFailures{policy: s.Policy, byIndex: multiMap[int, *indexedPod]{}}
		p.pods.onFailed = p.failures.tallyFailedPod
	}

	return p
}

// findName returns the name of the planner's template. The template gets a new name if its own is that of a deleted
// template of a Deployment, whose pods are still stopping, or that of another template with the same hash.
func (p *planner) findName(kind Kind, stored []TemplateStatus) string {
	var usable []TemplateStatus
	taken := map[string]bool{}
	for _, t := range stored {
		switch {
		case kind == Deployment && t.Deleted, t.Sum != "" && p.sum != "" && t.Sum != p.sum:
			taken[t.Hash] = true
		case t.Content == p.content:
			return t.Hash
		default:
			usable = append(usable, t)
		}
	}

	name := nameTemplate(p.content, p.written, usable)
	for taken[name] {
		name = shortHash([]byte(name+p.sum), len(name))
	}
	return name
}

// fitsSet reports whether the planner's indexes are valid for a new version of its set.
func (p *planner) fitsSet(s *Set) bool {
	return p.content == s.templateHash() && p.written == s.writtenHash() && p.pods.minReady == s.MinReady &&
		(p.indexes != nil) == (s.Kind == Job && s.Indexed) && p.failures == nil && s.Policy == nil &&
		p.selects == s.describeSelection() && p.sum == s.admissionSum()
}

// setNode adds or replaces a node; nil removes it.
func (p *planner) setNode(name string, n *scheduler.Node) {
	if p.daemons != nil {
		p.daemons.setDaemonNode(name, n)
	}
}

// plan is one run of a planner.
type plan struct {
	*planner
	in      Input
	set     *Set
	status  *Status
	out     Changes
	ref     scheduler.PodRef  // of the set
	disrupt func(*Pod) string // spends the budgets of a pod, or names one that is exhausted

	room       int // how many more pods may be changed
	nextNumber int // those below are taken
	deleted    map[*indexedPod]bool
	successors int // how many pods the current template has beyond its replicas, for those that are leaving
	delayed    int // how many finished pods of a pool are not replaced yet

	failedAt map[int]indexFailures // by index, for a Job with RetriesPerIndex

	reserved     map[string]bool // the names of the pods that are released, or are orphans that the set leaves alone
	newlyWaiting map[string]int  // how many pods this plan creates for admission, by template
}

// planChanges ignores the Pods, Nodes and Budgets of in.
func (p *planner) planChanges(in Input, disrupt func(*Pod) string) Changes {
	r := &plan{
		planner: p, in: in, ref: scheduler.ParseRef(in.Key), disrupt: disrupt, out: Changes{Status: in.Status.clone()},
		room: cmp.Or(max(in.Limit, 0), math.MaxInt), deleted: map[*indexedPod]bool{},
	}
	r.set, r.status = &r.in.Set, &r.out.Status
	r.status.rewindTo(in.Now)
	r.skipUsedNumbers()
	if !r.set.isManagedElsewhere() {
		r.settleOwnership()
	}

	r.planAgainAt(p.pods.matureUntil(in.Now))
	r.beginStatus()

	switch kind := r.status.Kind; {
	case r.status.Retirement != "":
		r.planRetirement()
	case r.set.AwaitsAdmission():
		r.planWaitingJob()
	case r.set.isManagedElsewhere():
		r.promoteTemplate()
		r.status.Message = "it is left to the controller that spec.managedBy names"
	case kind == Deployment:
		r.planDeployment()
	case kind == StatefulSet:
		r.planStatefulSet()
	case kind == DaemonSet:
		r.planDaemonSet()
	case kind == Job:
		r.planJob()
	case kind == CronJob:
		r.planCronJob()
	}

	r.dropUnwantedWaitingPods()
	r.out.isFull = r.room == 0

	r.describeAdmission()
	r.explainTrouble()
	r.trimTemplates()
	for i := range r.status.Templates {
		r.describeTemplate(&r.status.Templates[i])
	}

	return r.out
}

func (r *plan) describeTemplate(t *TemplateStatus) {
	if t.Hash == r.hash {
		t.Written, t.Sum = r.written, r.sum
	}

	t.Active, t.Ready, t.Available, t.Waiting, t.Refused = 0, 0, 0, 0, false
	if pods := r.pods.templates[t.Hash]; pods != nil {
		t.Active = pods.byValue.Len()
		t.Ready = pods.ready
		t.Available = pods.available
		t.Waiting = pods.waiting.Len()
		t.Refused = pods.refused.Len() > 0
	}
}

func (r *plan) beginStatus() {
	s := r.status
	s.Kind = r.set.effectiveKind()
	s.Created = r.in.Created
	s.Owner = r.set.Owner
	s.Unread = r.set.Unread
	s.Message = ""
	s.Refusal = ""
	s.Taken = r.in.Taken
	s.State, s.PodCounts = Progressing, r.pods.counts

	s.Updated, _ = r.pods.countTemplate(r.hash)
	if s.Started.IsZero() {
		s.Started = r.in.Now
	}
}

// skipUsedNumbers keeps a manifest's first million pods from getting the name of an earlier one: Kubernetes' clients
// wait for the name of a deleted pod to go.
func (r *plan) skipUsedNumbers() {
	if r.in.wasTakenFrom || r.in.Taken > 0 || r.status.Memory.Series > 0 {
		r.continueSeries()
		return
	}

	if m := &r.status.Memory; r.set.Manifest != nil && r.set.Kind != StatefulSet {
		m.Numbered = max(m.Numbered, r.pods.numbers.lastBelow(math.MaxInt)+1)
		if m.Numbered < maxPods {
			r.nextNumber = m.Numbered
		}
	}
}

// planAgainAt asks for another plan at a time, unless that is zero.
func (r *plan) planAgainAt(t time.Time) {
	if d := max(t.Sub(r.in.Now), 1); !t.IsZero() && (r.out.Again == 0 || d < r.out.Again) {
		r.out.Again = d
	}
}

func (r *plan) changesPods() bool { return len(r.out.Create)+len(r.out.Delete) > 0 }

// promoteTemplate makes the set's template the newest one, also if it is an earlier one again.
func (r *plan) promoteTemplate() {
	all := r.status.Templates
	current := TemplateStatus{Hash: r.hash, Created: r.in.Now}
	if r.hash != r.content && r.written == "" {
		current.Content = r.content
	}

	if n := len(all); n > 0 {
		if all[n-1].Hash == r.hash && all[n-1].Number > 0 {
			return
		}
		current.Number = all[n-1].Number
	}

	current.Number++
	if i := slices.IndexFunc(all, func(t TemplateStatus) bool { return t.Hash == r.hash }); i >= 0 {
		current.Replicas = all[i].Replicas
		current.First = all[i].firstNumber()
		current.Earlier = all[i].listNumbers()
		current.ReplicaSet = all[i].ReplicaSet
		if all[i].Number > 0 || !all[i].Created.IsZero() {
			current.Created = all[i].Created
		}
		all = slices.Delete(all, i, i+1)
	}

	r.status.Templates = append(all, current)
}

// listNumbers returns the template's Earlier with its present Number.
func (t *TemplateStatus) listNumbers() string {
	const most = 50
	if t.Number == 0 {
		return ""
	}

	numbers := strings.FieldsFunc(t.Earlier, func(r rune) bool { return r == ',' })
	numbers = append(numbers, strconv.Itoa(t.Number))
	return strings.Join(numbers[max(len(numbers)-most, 0):], ",")
}

// trimTemplates forgets the unused templates that are deleted, and the oldest beyond Set.History.
func (r *plan) trimTemplates() {
	all := r.status.Templates
	if len(all) == 0 {
		return
	}

	newest := all[len(all)-1].Hash
	surplus := len(all) - 1 - countOrDefault(r.set.History, 10)
	r.status.Templates = slices.DeleteFunc(all, func(t TemplateStatus) bool {
		surplus-- // also for one that is in use, or a newer one would go in its place
		isUsed := t.Replicas > 0 || r.pods.templates[t.Hash] != nil || t.Hash == r.status.Memory.Settled
		return (surplus >= 0 || t.Deleted) && t.Hash != newest && !isUsed
	})
}

// createPod adds a pod with the lowest free number, and returns it. It returns nil if it cannot.
func (r *plan) createPod(hash string) *Pod { return r.createPodAt(hash, 0) }

// createPodAt is createPod with the completion index, which only an indexed Job uses.
func (r *plan) createPodAt(hash string, index int) *Pod {
	nameOf := r.chooseNaming(hash, index)
	number := r.pods.numbers.firstMissing(r.nextNumber)
	for r.isNameInUse(nameOf(number)) {
		number = r.pods.numbers.firstMissing(number + 1)
	}

	p := r.createNamedPod(hash, nameOf(number), number)
	if p != nil {
		r.nextNumber = number + 1
		r.noteName(p.Name)
	}
	if m := &r.status.Memory; m.Series > 0 {
		m.Numbered = r.nextNumber
	}

	return p
}

// createNamedPod is createPod with a given name and number. The result is valid until the next pod is created.
func (r *plan) createNamedPod(hash, name string, number int) *Pod {
	p, known := r.set.Pod, true
	if hash != r.hash {
		p, known = r.in.History[hash]
	}
	if !known {
		r.status.Message = "the template " + hash + " is no longer stored"
	}
	if !known || r.room == 0 || r.set.AdmitPods && !r.mayAddWaitingPod(hash) {
		return nil
	}

	r.room--
	p.Namespace = r.ref.Namespace
	p.Name = name
	p.Owner = r.in.Owner
	p.Labels = withEntry(p.Labels, LabelSet, shortenSetName(r.ref.Name))
	p.Origin = Origin{Kind: r.status.Kind, Created: r.in.Created, Template: hash, Number: number}
	p.listEphemeralClaims(nil)

	p.Status = PodStatus{Created: r.in.Now}
	if r.set.AdmitPods && !p.AwaitsAdmission() {
		p.Gates = append(slices.Clip(p.Gates), GateAdmission)
	}

	if r.out.Create == nil { // a guess; pods are too large to be copied as the list grows
		r.out.Create = make([]Pod, 0, 1+min(max(r.status.Replicas-r.status.Active-r.status.Succeeded-1, 0), r.room, 31))
	}

	r.out.Create = append(r.out.Create, p)
	return &r.out.Create[len(r.out.Create)-1]
}

// withEntry returns a copy of m with one more entry.
func withEntry(m map[string]string, key, value string) clusterparts.Labels {
	out := make(clusterparts.Labels, len(m)+1)
	maps.Copy(out, m)
	out[key] = value
	return out
}

// deletePod reports whether this plan deletes the pod.
func (r *plan) deletePod(p *indexedPod) bool {
	if !r.deleted[p] && r.room > 0 {
		r.room--
		r.deleted[p] = true
		r.out.Delete = append(r.out.Delete, *p.Pod)
	}
	return r.deleted[p]
}

// replacePod is deletePod for an update, which obeys disruption budgets.
func (r *plan) replacePod(p *indexedPod) bool {
	if p.isHealthy() && !r.deleted[p] && r.room > 0 {
		if budget := r.disrupt(p.Pod); budget != "" {
			r.status.Message = "the update waits for the disruption budget " + budget
			r.out.waitsForBudget = true
			return false
		}
	}
	return r.deletePod(p)
}

// removeDiscardedPods deletes the finished pods that nobody needs.
func (r *plan) removeDiscardedPods() {
	r.pods.discarded.Scan(func(number int) bool {
		p := r.pods.byNumber[number]
		return r.delaysReplacement(p) || r.deletePod(p)
	})
}

// splitSetKey returns the namespace/name of the set in a row. Of a longer key the last two elements count, and a key
// without a slash is in the namespace "default".
func splitSetKey(rowKey string) string {
	parts := strings.Split(rowKey, "/")
	if len(parts) == 1 {
		return "default/" + rowKey
	}
	return strings.Join(parts[len(parts)-2:], "/")
}
