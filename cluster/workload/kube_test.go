package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // the scenarios name a zone

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/testing/oracletest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// kubeScenario is a line of what "kube workloads" of bench/peers prints.
type kubeScenario struct {
	Seed  uint64
	Steps []kubeStep
}

type kubeStep struct {
	At    int64
	Apply []json.RawMessage
	Lost  string
	Load  map[string]float64
	Event string
	To    []string

	Pods, Status []string // 5 s later
}

// TestAsKube takes 240 random workloads from their manifests through up to 30 steps each, and compares the state at
// rest after each step with what the deployment, replica set, stateful set, daemon set, job, cron job, horizontal
// autoscaler and disruption controllers of Kubernetes 1.37.0 made of it:
//
//	bench/peers/build kube && bench/.peers/kube workloads 240 1 |
//		gzip -9n >cluster/workload/testdata/kube-1.37.0.jsonl.gz
//
// The default scale takes the first 80, and kube-1.37.0-pinned.jsonl.gz, which has the seeds 143002418 and 1830894195,
// and thirteen with Jobs whose pods are deleted and evicted. The nightly run makes fresh ones, in the file
// that CLUSTERPARTS_KUBE names.
//
// The intended differences are kept out. A StatefulSet's
// pods count as having been available, or they would be replaced sooner. Plan gets no budgets, which updates obey here.
// A scenario ends when a DaemonSet rolls around a node that is not to have a pod, such as one that is down. No pod has
// AtMostOne, every autoscaler has a behavior, and pods are compared without their names. The generator's comments name
// the corners that it avoids besides. A scenario also ends at a step that differs after noteIntended has seen the cause
// of one of the other differences, or that stallsByEarlierTemplate explains.
func TestAsKube(t *testing.T) {
	scale.Gate(t)

	steps, ended, wrong := map[Kind]int{}, map[string]int{}, 0
	for _, scenario := range readKubeScenarios(t) {
		k := &kubeReplay{
			t:      t,
			sets:   map[string]*replayedSet{},
			nodes:  map[string]scheduler.Node{},
			claims: map[string]bool{},
		}

		for i, step := range scenario.Steps {
			k.playStep(step)
			steps[k.mainSet().Set.Kind]++

			pods, status := k.describePods(), k.describeStatus()
			if !slices.Equal(pods, step.Pods) || !slices.Equal(status, step.Status) {
				if k.stallsByEarlierTemplate(step) {
					ended["the deadline of an earlier template"]++
				} else if k.intended != "" {
					ended[k.intended]++
				} else {
					wrong++
					if wrong <= 20 {
						t.Errorf("seed %d step %d, %s:\n%q\n%q\nin Kubernetes:\n%q\n%q",
							scenario.Seed, i, k.mainSet().Set.Kind, pods, status, step.Pods, step.Status)
					}
				}

				break
			}
		}
	}

	t.Logf("steps: %v; ended as intended: %v; %d scenarios differ", steps, ended, wrong)
	if len(steps) == 0 {
		t.Error("no scenario")
	}
}

func readKubeScenarios(t *testing.T) []kubeScenario {
	if name := os.Getenv("CLUSTERPARTS_KUBE"); name != "" {
		return oracletest.First[kubeScenario](t, name, math.MaxInt)
	}

	recorded := oracletest.First[kubeScenario](t, "testdata/kube-1.37.0.jsonl.gz", scale.N(scale.ForRace(800, 100)))
	return append(recorded, oracletest.First[kubeScenario](t, "testdata/kube-1.37.0-pinned.jsonl.gz", math.MaxInt)...)
}

// kubeReplay stands in for the store and the nodes.
type kubeReplay struct {
	t          *testing.T
	now        time.Time
	sets       map[string]*replayedSet // by name: "w", and the jobs of a CronJob
	nodes      map[string]scheduler.Node
	claims     map[string]bool
	load       map[string]float64
	autoscaler *autoscaler
	budget     *Budget
	expected   []string // the pods after this step
	intended   string   // why this step may differ
	regained   bool     // the last pod that became ready was no progress

	// When the first and the last came of some new templates in a row, with no other progress between them.
	firstTemplate, lastTemplate time.Time
}

type replayedSet struct {
	Input
	due     time.Time
	deleted bool // only its pods are left
}

func (k *kubeReplay) mainSet() *replayedSet { return k.sets["w"] }

func (k *kubeReplay) playStep(step kubeStep) {
	k.expected = step.Pods
	if k.autoscaler == nil { // an autoscaler's window remembers what it has proposed
		k.intended = ""
	}

	k.passTimeUntil(time.Unix(step.At, 0))

	var before Status
	if k.mainSet() != nil {
		before = k.mainSet().Status.clone()
	}

	for _, data := range step.Apply {
		k.applyManifest(data)
	}

	if step.Lost != "" {
		delete(k.nodes, step.Lost)
		k.mainSet().Pods = slices.DeleteFunc(k.mainSet().Pods, func(p Pod) bool { return p.Status.Node == step.Lost })
	}

	if step.Load != nil {
		k.load = step.Load
	}

	for _, pod := range step.To {
		k.makeHappen(step.Event, pod)
		kind := k.mainSet().Set.Kind
		if kind == Deployment || kind == StatefulSet && !k.endsSurplusPod(step, pod) {
			// Their controllers got them one by one.
			k.planToRest()
		}
	}

	k.planToRest()
	k.noteNewTemplate(before)
	k.passTimeUntil(k.now.Add(5 * time.Second))
}

// endsSurplusPod reports whether a step ends a pod outside of a StatefulSet's ordinals. Kubernetes' controller then
// waits for the garbage collector, which runs only after all events of the step.
func (k *kubeReplay) endsSurplusPod(step kubeStep, pod string) bool {
	set := k.mainSet()
	ordinal, _ := strconv.Atoi(strings.Fields(pod)[0])
	isSurplus := ordinal < set.Set.FirstOrdinal || ordinal >= set.Set.FirstOrdinal+set.Status.Replicas
	return isSurplus && (step.Event == "fail" || step.Event == "succeed")
}

// noteNewTemplate is for a step that has come to rest, and gets the status before the step.
func (k *kubeReplay) noteNewTemplate(before Status) {
	s := k.mainSet().Status
	if s.Kind != Deployment || before.indexOfTemplate(k.mainSet().Set.templateHash()) >= 0 {
		return
	}

	isProgress := s.Updated > before.Updated || s.Active-s.Updated < before.Active-before.Updated
	if isProgress || before.State != Progressing || !before.Progressed.Equal(k.lastTemplate) {
		k.firstTemplate = k.now
	}
	k.lastTemplate = k.now
}

// stallsByEarlierTemplate reports whether the only difference is that Kubernetes' deadline runs from an earlier
// template. Its controller sees no progress if the pods are exchanged between two of its looks. The reason of its
// condition then stays NewReplicaSetCreated, and SetDeploymentCondition ignores that reason for the next template.
func (k *kubeReplay) stallsByEarlierTemplate(step kubeStep) bool {
	set := k.mainSet()
	isInRow := k.firstTemplate.Before(k.lastTemplate) && set.Status.Progressed.Equal(k.lastTemplate)
	if !isInRow || k.now.Sub(k.firstTemplate) <= set.Set.ProgressDeadline {
		return false
	}

	status := k.describeStatus()
	if i := slices.Index(status, string(Progressing)); i >= 0 {
		status[i] = string(Stalled)
	}
	return slices.Equal(k.describePods(), step.Pods) && slices.Equal(status, step.Status)
}

func (k *kubeReplay) applyManifest(data json.RawMessage) {
	var err error
	var unread []string
	switch t, _ := manifest.Kind(data); t.Kind {
	case "Node":
		var n scheduler.Node
		err = json.Unmarshal(data, &n)
		k.nodes[n.Name] = n
	case "PodDisruptionBudget":
		k.budget = new(Budget)
		*k.budget, unread, err = BudgetFromManifest(data)
	case autoscalerKind:
		k.autoscaler = new(autoscaler)
		*k.autoscaler, err = decodeAutoscaler(data)
		unread = k.autoscaler.unread
	default:
		var s Set
		s, err = FromManifest(data)
		k.putSet("w", s)
		unread = s.Unread
	}

	if err != nil || unread != nil {
		k.t.Fatalf("%v, unread %q in %s", err, unread, data)
	}
}

func (k *kubeReplay) putSet(name string, s Set) {
	if k.sets[name] == nil {
		k.sets[name] = &replayedSet{Input: Input{Key: "default/" + name, Owner: name, History: map[string]Pod{}}}
	}
	k.sets[name].Set, k.sets[name].History[s.templateHash()] = s, s.Pod
}

// passTimeUntil plans only when a plan has asked for it.
func (k *kubeReplay) passTimeUntil(end time.Time) {
	for {
		next := end
		for _, s := range k.sets {
			if !s.due.IsZero() && s.due.Before(next) {
				next = s.due
			}
		}

		k.now = next
		if next.Equal(end) {
			return
		}

		k.planToRest()
	}
}

func (k *kubeReplay) planToRest() {
	for round, changed := 0, true; changed; round++ {
		changed = false
		if round > 100 {
			k.t.Fatalf("the plans do not come to rest: %q", k.describePods())
		}
		for _, name := range slices.Sorted(maps.Keys(k.sets)) {
			if s := k.sets[name]; !s.deleted && k.planSet(s) {
				changed = true
			}
		}
	}
}

func (k *kubeReplay) planSet(s *replayedSet) (changed bool) {
	in := s.Input
	in.Now, in.Jobs = k.now, k.listJobs()
	if in.Set.Kind == DaemonSet {
		k.rankNodes(&in)
	}
	if k.autoscaler != nil {
		in.Set, in.Readings = k.autoscaler.applyToSet(in.Set), k.readLoad()
	}

	c, err := Plan(in)
	if err != nil {
		k.t.Fatal(err)
	}

	k.noteIntended(in, c)
	changed = !reflect.DeepEqual(s.Status, c.Status) ||
		len(c.Create)+len(c.Delete)+len(c.CreateJobs)+len(c.DeleteJobs) > 0

	s.Status, s.due = c.Status, (time.Time{})
	if c.Again > 0 {
		s.due = k.now.Add(c.Again)
	}

	for _, p := range c.Delete {
		s.deletePod(p.Name)
	}

	for _, p := range c.Create {
		if p.Origin.Kind == StatefulSet {
			p.Status.ReadySince, p.Status.ReadyFor = k.now, time.Hour
		}
		p.Origin.Node = strings.TrimLeft(p.Origin.Node, "ab")
		s.Pods = append(s.Pods, p)
	}

	for _, claim := range c.CreateClaims {
		k.claims[claim.Name] = true
	}

	for _, name := range c.DeleteClaims {
		delete(k.claims, name)
	}

	for name, job := range c.CreateJobs {
		k.putSet(name, job)
	}

	for _, name := range c.DeleteJobs {
		job := k.sets[name]
		job.deleted, job.due = true, time.Time{}
		for _, p := range slices.Clone(job.Pods) {
			job.deletePod(p.Name)
		}
	}

	return changed
}

// noteIntended looks in a plan for the causes of the intended differences that the generator does not keep out.
func (k *kubeReplay) noteIntended(in Input, c Changes) {
	set, s, restarts := in.Set, c.Status, 0
	for _, p := range in.Pods {
		young := p.isHealthy() && k.now.Before(p.Status.ReadySince.Add(set.MinReady))
		kept := !slices.ContainsFunc(c.Delete, func(q Pod) bool { return q.Name == p.Name })
		if young && p.Origin.Template != set.templateHash() && set.Strategy == RollingUpdate {
			switch {
			case kept && (set.Unordered || set.Kind == DaemonSet && set.MaxSurge.isNone()):
				k.intended = "a young pod stays"
			case kept && set.Kind == Deployment && slices.ContainsFunc(c.Delete, func(q Pod) bool {
				return !q.isHealthy() && q.Origin.Template != p.Origin.Template
			}):
				k.intended = "an unready pod goes before a young one"
			}
		}

		if p.isActive() {
			restarts += p.Status.Restarts
		}
	}

	if set.Kind == Job && restarts > 0 && restarts == set.Retries {
		k.intended = "the last retry"
	}

	if s.Ready > in.Status.Ready || s.Available > in.Status.Available {
		k.regained = !s.Progressed.Equal(k.now)
	} else if !s.Progressed.Equal(in.Status.Progressed) {
		k.regained = false
	}

	if k.regained && s.Kind == Deployment && s.State == Stalled {
		k.intended = "ready once more"
	}

	if set.Autoscale.isDue(in.Status, k.now) {
		for _, t := range set.Autoscale.Targets {
			total := in.Readings[t.Metric].Set
			if total != nil && t.Value > 0 && *total > t.Value &&
				ceilPods(*total/t.Value*float64(s.Ready)) < in.Status.Replicas {
				k.intended = "no shrinking above the target"
			}
		}
	}
}

func (s *replayedSet) deletePod(name string) {
	i := slices.IndexFunc(s.Pods, func(p Pod) bool { return p.Name == name })
	s.Pods[i].Status.Stop = Delete
	s.Pods[i].Status.Counted = s.Pods[i].Status.Aborted
	if s.Pods[i].Status.Phase != Running {
		s.Pods = slices.Delete(s.Pods, i, i+1)
	}
}

func (k *kubeReplay) listJobs() map[string]Status {
	jobs := map[string]Status{}
	for name, s := range k.sets {
		if s.Set.Kind == Job && !s.deleted {
			jobs[name] = s.Status
		}
	}
	return jobs
}

// readLoad takes "queue" as a number for the set, and "cpu ready" as one for each ready pod.
func (k *kubeReplay) readLoad() map[string]Readings {
	all := map[string]Readings{"cpu": {Pods: map[string]float64{}}, "rate": {Pods: map[string]float64{}}}
	for key, value := range k.load {
		metric, state, ofPods := strings.Cut(key, " ")
		if !ofPods {
			all[metric] = Readings{Set: &value}
		}
		for _, p := range k.mainSet().Pods {
			if ofPods && p.Status.Phase == Running && p.Status.Ready == (state == "ready") {
				all[metric].Pods[p.Name] = value
			}
		}
	}

	return all
}

func (k *kubeReplay) makeHappen(event, to string) {
	for _, s := range k.sets {
		for _, p := range s.Pods {
			if k.describePod(s, p) != to || p.Finished() {
				continue
			}

			status := &s.Pods[slices.IndexFunc(s.Pods, func(q Pod) bool { return q.Name == p.Name })].Status
			status.Node, status.Phase = cmp.Or(p.Origin.Node, "n0"), Running
			switch event {
			case "ready":
				status.Ready, status.ReadySince = true, k.now
			case "unready":
				status.Ready = false
			case "restart":
				status.Ready, status.Restarts = false, status.Restarts+1
			case "succeed":
				status.Ready, status.Phase, status.Exit = false, Succeeded, &Exit{Time: k.now}
			case "fail":
				status.Ready, status.Phase, status.Exit = false, Failed, &Exit{Code: 1, Time: k.now}
			case "stop":
				if status.Aborted {
					status.Ready, status.Phase, status.Exit = false, Failed, &Exit{Code: 1, Time: k.now}
					return
				}
				status.Phase = Pending
				s.deletePod(p.Name)
			case "delete", "evict":
				p.Status.Aborted = p.Status.Aborted || p.isAbortable()
				s.deletePod(p.Name)
				status.Aborted, status.Evicted = p.Status.Aborted, event == "evict"
			}

			return
		}
	}
}

// rankNodes begins the name of each node with a letter, so that Plan comes first to those that Kubernetes has chosen at
// random.
func (k *kubeReplay) rankNodes(in *Input) {
	onNode := func(pods []string, node string) []string {
		return slices.DeleteFunc(slices.Clone(pods), func(p string) bool { return !strings.HasPrefix(p, node) })
	}

	ours := k.describePods()
	rank := func(node string) string {
		if slices.Equal(onNode(ours, node), onNode(k.expected, node)) {
			return "b" + node
		}
		return "a" + node
	}

	for name, n := range k.nodes {
		n.Name = rank(name)
		in.Nodes = append(in.Nodes, n)
	}

	in.Pods = slices.Clone(in.Pods)
	for i, p := range in.Pods {
		in.Pods[i].Origin.Node = rank(p.Origin.Node)
	}
}

func (k *kubeReplay) describePod(s *replayedSet, p Pod) string {
	place, state := cmp.Or(p.Labels[LabelPodIndex], p.Origin.Node, "-"), "running"
	if s != k.mainSet() {
		place = s.Owner
	}

	switch {
	case p.Status.Stop != "":
		return place + " " + p.Image + " stopping"
	case p.Status.Phase == Pending:
		state = "pending"
	case p.Status.Ready && !k.now.Before(p.Status.ReadySince.Add(s.Set.MinReady)):
		state = "available"
	case p.Status.Ready:
		state = "ready"
	}

	return place + " " + p.Image + " " + state + strings.Repeat("+", p.Status.Restarts)
}

func (k *kubeReplay) describePods() (all []string) {
	for _, s := range k.sets {
		for _, p := range s.Pods {
			if !p.Finished() {
				all = append(all, k.describePod(s, p))
			}
		}
	}
	slices.Sort(all)
	return all
}

func (k *kubeReplay) describeStatus() (all []string) {
	note := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	set := k.mainSet()
	switch s := set.Status; s.Kind {
	case Deployment:
		note("replicas %d, active %d, updated %d, ready %d, available %d",
			s.Replicas, s.Active, s.Updated, s.Ready, s.Available)
		note("%s", s.State)
		for _, t := range s.Templates {
			if set.Set.Strategy == RollingUpdate && (t.Replicas > 0 || s.State == Complete && s.Stopping == 0) {
				note("revision %d: %d of %s", t.Number, t.Replicas, set.History[t.Hash].Image)
			}
		}
	case StatefulSet:
		note("replicas %d, ready %d, available %d", s.Replicas, s.Ready, s.Available)
		for name := range k.claims {
			if !set.Set.DeleteClaimsOnScaleDown || slices.ContainsFunc(set.Pods, func(p Pod) bool {
				return slices.Contains(p.Claims, name)
			}) {
				note("claim %s", name)
			}
		}
	case DaemonSet:
		note("replicas %d", s.Replicas)
	}

	for name, s := range k.listJobs() {
		switch {
		case s.State == JobFailed:
			note("job %s: JobFailed", name)
		case s.Memory.Failure != "":
			note("job %s: failing", name)
		default:
			note("job %s: %s, succeeded %d, failed %d", name, s.State, s.Succeeded, s.Failed)
		}
	}

	if k.budget != nil {
		ledger := newBudgetLedger()
		ledger.observeBudget(k.budget.Key(), k.budget)
		ledger.observeStatus(set.Owner, &set.Status)
		for _, p := range set.Pods {
			ledger.observePod(p.Key(), &p)
		}
		allowance, _ := ledger.allowances.Get(k.budget.Key())
		note("disruptions %d", allowance.Allowed)
	}

	slices.Sort(all)
	return all
}
