package workload

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Autoscale sets the number of a set's pods from their use of CPU and memory, or from numbers that the application
// reports ([Table.Report], [Pods.ReportMetric]), by the algorithm of Kubernetes' HorizontalPodAutoscaler.
// [Autoscale.Decide] applies the algorithm to anything else that has replicas.
type Autoscale struct {
	// Min and Max bound the replicas. Max is required. With Min 0, the set can scale to zero while a metric is reported
	// for the set as a whole, and scales up again when that metric rises. Metrics of single pods never scale a set
	// below 1.
	Min int `json:"min,omitempty"`
	Max int `json:"max"`
	// Targets has at least one target. The target that needs the most pods decides. While any target has no reading,
	// the set does not shrink.
	Targets []Target `json:"targets"`
	// Period is the time between two evaluations. Default 15 s; at least 100 ms.
	Period time.Duration `json:"period,omitempty"`
	// MaxAge is how long a reading stays valid, by the clocks of its reporter and of the leader. Default 2 min.
	MaxAge time.Duration `json:"maxAge,omitempty"`
	// Up and Down limit scaling in each direction. Up defaults to no window, and to 4 pods or 100 % per 15 s, whichever
	// is more. Down defaults to a window of 5 min, and to 100 % per 15 s.
	Up   ScalingRules `json:"up,omitzero"`
	Down ScalingRules `json:"down,omitzero"`

	manifestKey      string             // of the HorizontalPodAutoscaler, if the Autoscale comes from one
	manifestRevision raftstore.Revision // that has written that manifest
}

// Target is the value that a metric should have. Set one of PerPod, Value and Utilization, above 0.
type Target struct {
	// Metric is the name under which the number is reported: a label key, such as "queue" or "cpu". The "cpu" of a
	// pod that is not ready does not count while it is starting.
	Metric string `json:"metric"`
	// PerPod is the target for the average of the pods' numbers, or for the set's number divided by its pods.
	PerPod float64 `json:"perPod,omitempty"`
	// Value is the target for the set's number itself, such as a latency.
	Value float64 `json:"value,omitempty"`
	// Measured takes the pods' numbers from their [Usage]: "cpu" in millicores, "memory" in bytes. Measured needs
	// PerPod. A number that is reported for a pod or for the set overrides the measurement.
	Measured bool `json:"measured,omitempty"`
	// Utilization is the target for the pods' average, in percent of their request for Metric. The pods must have such
	// a request. With Utilization, "cpu" and "memory" are measured.
	Utilization int `json:"utilization,omitempty"`
	// Container names the container whose usage and request count. Container needs Measured or Utilization. Default:
	// the whole pod counts.
	Container string `json:"container,omitempty"`

	position     int     // among the metrics of a manifest, from 1
	isFetched    bool    // the API server reads the metric from an adapter
	request      float64 // that Utilization is of
	stepsPerUnit float64 // in a manifest, an average is rounded down to such steps
}

// ScalingRules limit autoscaling in one direction.
type ScalingRules struct {
	// Window is the stabilization window, at most 1 h: the set moves only as far as all evaluations in the window
	// agree. Negative: no window.
	Window time.Duration `json:"window,omitempty"`
	// Tolerance is the fraction by which a metric may miss its target without effect. Default 0.1; negative: none.
	Tolerance float64 `json:"tolerance,omitempty"`
	// Rates limit the speed of scaling. The most permissive rate applies or, with Strictest, the least permissive rate.
	Rates     []ScalingRate `json:"rates,omitempty"`
	Strictest bool          `json:"strictest,omitempty"`
	Disabled  bool          `json:"disabled,omitempty"` // never scale in this direction
}

// ScalingRate allows a change of Pods, which may be a percentage, within each period of length Per, at most 30 min.
type ScalingRate struct {
	Pods Amount        `json:"pods"`
	Per  time.Duration `json:"per"`
}

// Readings are the current values of one metric. If there is a value for the set, the values of the pods are not used.
type Readings struct {
	Set  *float64
	Pods map[string]float64 // by the pod's name
}

// ownReadingsKey is the key in Input.Readings of numbers that other targets with the same Metric do not share.
func (t Target) ownReadingsKey() string {
	return fmt.Sprintf("%s|%s|%d", t.Metric, t.Container, t.position)
}

// requestOf returns the amount that Utilization is a percentage of.
func (t Target) requestOf(p *Pod) int64 {
	if t.Container == "" {
		return p.Requests[t.Metric]
	}
	c, _ := p.FindContainer(t.Container)
	return c.Requests[t.Metric]
}

func (a *Autoscale) effectivePeriod() time.Duration { return cmp.Or(a.Period, 15*time.Second) }

func (a *Autoscale) isDue(s Status, now time.Time) bool {
	return a != nil && !now.Before(s.Memory.Evaluated.Add(a.effectivePeriod()))
}

func (a *Autoscale) effectiveRules() (up, down ScalingRules) {
	up, down = a.Up, a.Down
	if len(up.Rates) == 0 {
		up.Rates = []ScalingRate{{4, 15 * time.Second}, {Percent(100), 15 * time.Second}}
	}
	if len(down.Rates) == 0 {
		down.Rates = []ScalingRate{{Percent(100), 15 * time.Second}}
	}

	up.Window = max(up.Window, 0)
	down.Window = max(cmp.Or(down.Window, 5*time.Minute), 0)
	up.Tolerance = max(cmp.Or(up.Tolerance, 0.1), 0)
	down.Tolerance = max(cmp.Or(down.Tolerance, 0.1), 0)
	return up, down
}

// presentReplicas returns how many pods the set has wanted so far or, if its status is lost, how many it has.
func (r *plan) presentReplicas() int {
	if len(r.in.Status.Templates) == 0 {
		return max(r.set.Replicas, r.status.Active)
	}
	return r.in.Status.Replicas
}

// omitsReplicas reports whether Replicas is only the default of a manifest, which is no wish to scale.
func (s *Set) omitsReplicas() bool {
	return s.converted != nil && s.converted.omitsReplicas && s.Replicas == 1
}

// wantedReplicas returns Set.Replicas, or what autoscaling makes or has made of it.
func (r *plan) wantedReplicas() int {
	a := r.set.Autoscale
	m := &r.status.Memory
	if a == nil || r.set.Pool != nil {
		m.Evaluated = time.Time{}
		m.Unscaled = ""
		m.Recommendations = nil
		m.Scalings = nil
		m.Current = nil
		m.Decision = nil

		if r.set.Pool != nil {
			return r.set.Pool.countWanted(r.in.Taken, r.in.Takers)
		}
		if r.set.omitsReplicas() {
			return max(r.presentReplicas(), 1)
		}

		return r.set.Replicas
	}

	current := r.presentReplicas()
	if current == 0 && m.Evaluated.IsZero() {
		current = r.set.Replicas
	}

	wanted := r.newScaler().decideReplicas(current)
	r.status.Message = m.Unscaled
	r.planAgainAt(m.Evaluated.Add(a.effectivePeriod()))
	return wanted
}

func (r *plan) newScaler() *scaler {
	return &scaler{
		Autoscale: r.set.Autoscale,
		now:       r.in.Now,
		memory:    &r.status.Memory,
		ready:     r.status.Ready,
		activePods: func(yield func(*Pod) bool) {
			r.pods.active.Scan(func(number int) bool { return yield(r.pods.byNumber[number].Pod) })
		},
		requestFor: func(t Target) float64 { return float64(t.requestOf(&r.set.Pod)) },
		readingsFor: func(i int) Readings {
			t := r.set.Autoscale.Targets[i]
			if own, exists := r.in.Readings[t.ownReadingsKey()]; exists {
				return own
			}
			return r.in.Readings[t.Metric]
		},
	}
}

// scaler is the algorithm at one moment. It knows nothing of what it scales.
type scaler struct {
	*Autoscale
	now    time.Time
	memory *Memory

	activePods  iter.Seq[*Pod]
	ready       int                       // how many of the active pods are
	requestFor  func(Target) float64      // of one pod
	readingsFor func(target int) Readings // by the index in Targets
}

// decideReplicas evaluates the metrics if that is due, and updates the memory.
func (s *scaler) decideReplicas(current int) int {
	m := s.memory
	if m.Evaluated.IsZero() { // so that the set does not shrink before a whole window has agreed
		m.Recommendations = []TimedCount{{s.now, current}}
	}

	d := ScalingDecision{From: current, Proposed: current, Stabilized: current, Target: -1}
	d.To = min(max(current, s.Min), s.Max)
	if m.Decision != nil {
		d.Read = m.Decision.Read
	}

	if !s.now.Before(m.Evaluated.Add(s.effectivePeriod())) {
		m.Evaluated = s.now
		m.Current, d.Read = s.summarizeReadings(current)
		if d.To == current {
			s.evaluateTargets(&d)
		}
		m.Decision = new(d)
	}

	if d.To != current {
		m.Scalings = append(m.Scalings, TimedCount{s.now, d.To - current})
		m.Decision = new(d)
	}

	return d.To
}

// indexAsWritten also counts the metrics of a manifest that were left out of Targets.
func (s *scaler) indexAsWritten(target int) int {
	return cmp.Or(s.Targets[target].position, target+1) - 1
}

// summarizeReadings returns Memory.Current and ScalingDecision.Read.
func (s *scaler) summarizeReadings(replicas int) (all []Target, read []int) {
	const limit = 1e15 // so that a sum is finite, which JSON needs
	for i, t := range s.Targets {
		readings := s.readingsFor(i)
		sum := 0.0
		pods := 0
		if readings.Set != nil {
			sum = *readings.Set
			pods = max(replicas, 1)
		} else {
			for p := range s.activePods {
				if value, ok := readings.Pods[p.Name]; ok {
					sum, pods = sum+value, pods+1
				}
			}
		}

		request := s.requestFor(t)
		if pods == 0 || !(math.Abs(sum) < limit) || t.Utilization > 0 && request <= 0 {
			continue
		}

		met := Target{Metric: t.Metric, Container: t.Container, Value: sum, PerPod: sum / float64(pods)}
		if request > 0 {
			met.Utilization = int(min(met.PerPod*100/request, math.MaxInt32))
		}

		all = append(all, met)
		read = append(read, s.indexAsWritten(i))
	}

	return all, read
}

// evaluateTargets completes a decision that so far changes nothing.
func (s *scaler) evaluateTargets(d *ScalingDecision) {
	m := s.memory
	current := d.From
	up, down := s.effectiveRules()
	tolerated := func(ratio float64) bool { return 1-down.Tolerance <= ratio && ratio <= 1+up.Tolerance }

	proposal, deciding := -1, -1
	fewest := 1 // without pods, only a number for the whole set can bring them back
	m.Unscaled = ""
	for i, t := range s.Targets {
		readings := s.readingsFor(i)
		n, ok := s.proposeReplicas(t, readings, current, tolerated)
		if n > proposal {
			proposal, deciding = n, s.indexAsWritten(i)
		}

		if !ok {
			m.Unscaled = "autoscaling has no reading of " + t.Metric
		}
		if readings.Set != nil {
			fewest = 0
		}
	}

	if proposal < 0 && current == 0 {
		m.Unscaled += ", and no pod to report one"
	}
	if proposal < 0 || m.Unscaled != "" && proposal < current {
		return
	}

	d.Target, d.Proposed, d.Stabilized = deciding, proposal, proposal
	proposal = max(proposal, fewest)
	wanted := s.stabilizeProposal(proposal, current, up.Window, down.Window)
	if wanted != proposal {
		d.Stabilized = wanted
	}

	m.Scalings = dropOlderThan(m.Scalings, s.now.Add(-maxRatePeriod))
	wanted = min(wanted, s.Max, current+s.allowedStep(up, current, 1))
	d.To = max(wanted, s.Min, current-s.allowedStep(down, current, -1))
}

// stabilizeProposal remembers a proposal, and returns how far all proposals within the windows agree.
func (s *scaler) stabilizeProposal(proposal, current int, upWindow, downWindow time.Duration) int {
	m := s.memory
	lowest, highest := proposal, proposal
	m.Recommendations = dropOlderThan(m.Recommendations, s.now.Add(-max(upWindow, downWindow)))
	for _, earlier := range m.Recommendations {
		if s.now.Sub(earlier.Time) < upWindow {
			lowest = min(lowest, earlier.Count)
		}
		if s.now.Sub(earlier.Time) < downWindow {
			highest = max(highest, earlier.Count)
		}
	}

	// Of equal recommendations the latest says it all, and the list stays short.
	m.Recommendations = slices.DeleteFunc(m.Recommendations, func(c TimedCount) bool { return c.Count == proposal })
	m.Recommendations = append(m.Recommendations, TimedCount{s.now, proposal})
	return min(max(current, lowest), highest)
}

const maxRatePeriod = 30 * time.Minute

func dropOlderThan(counts []TimedCount, cutoff time.Time) []TimedCount {
	return slices.DeleteFunc(counts, func(c TimedCount) bool { return !c.Time.After(cutoff) })
}

// allowedStep returns by how many pods the rules let the set change now, in the direction of sign.
func (s *scaler) allowedStep(rules ScalingRules, current, sign int) int {
	if rules.Disabled {
		return 0
	}

	var steps []int
	for _, rate := range rules.Rates {
		start := current // the replicas when the period began
		for _, scaling := range s.memory.Scalings {
			if s.now.Sub(scaling.Time) < rate.Per {
				start -= scaling.Count
			}
		}
		steps = append(steps, max(rate.Pods.resolve(start, true)-sign*(current-start), 0))
	}

	if rules.Strictest {
		return slices.Min(steps)
	}

	return slices.Max(steps)
}

// proposeReplicas returns how many pods would meet a target, or -1 and false if there is no reading. It compares with
// the pods that are wanted, since those that exist come and go during a rollout.
func (s *scaler) proposeReplicas(
	t Target, readings Readings, current int, tolerated func(ratio float64) bool,
) (int, bool) {
	if t.Utilization > 0 {
		t.request = s.requestFor(t)
		t.PerPod = float64(t.Utilization) * t.request / 100
	}

	if t.PerPod <= 0 && t.Value <= 0 { // the pods have no request
		return -1, false
	}
	if readings.Set == nil {
		return s.proposeFromPods(t, readings.Pods, current, tolerated)
	}

	switch total := *readings.Set; {
	case t.PerPod > 0 && tolerated(total/(t.PerPod*float64(current))):
		return current, true
	case t.PerPod > 0:
		return ceilPods(total / t.PerPod), true
	case current == 0:
		return ceilPods(total / t.Value), true
	case tolerated(total / t.Value):
		return current, true
	default:
		return keepDirection(ceilPods(total/t.Value*float64(s.ready)), current, total/t.Value), true
	}
}

// keepDirection lets no set shrink for a metric above its target, or grow for one below.
func keepDirection(wanted, current int, ratio float64) int {
	if ratio < 1 {
		return min(wanted, current)
	}
	return max(wanted, current)
}

// proposeFromPods assumes of pods without a reading whatever argues against the change, so that it errs on the side of
// none.
func (s *scaler) proposeFromPods(
	t Target, readings map[string]float64, current int, tolerated func(float64) bool,
) (int, bool) {
	var sum, counted, missing, starting float64
	for p := range s.activePods {
		switch value, ok := readings[p.Name]; {
		case p.Status.Phase != Running:
			starting++
		case !ok:
			missing++
		case t.Metric == "cpu" && !p.Status.Ready && (!p.hasBeenReady() || s.now.Sub(p.Status.Created) < cpuStartup):
			starting++
		default:
			sum, counted = sum+value, counted+1
		}
	}

	if counted == 0 || t.PerPod == 0 {
		return -1, false
	}

	measured := t.usageRatio(sum, counted)
	if measured < 1 {
		sum += float64(missing * max(t.PerPod, t.request)) // rounded, as on architectures that fuse no operations
		counted += missing
	} else if measured > 1 {
		counted += missing + starting
	}

	ratio := t.usageRatio(sum, counted)
	wanted := ceilPods(float64(ratio*counted) - 1e-9) // a rounding error must not add a pod

	guessed := missing > 0 || starting > 0 && measured > 1
	if tolerated(ratio) || tolerated(ratio*counted/float64(current)) || guessed && (measured < 1) != (ratio < 1) {
		return current, true
	}

	return keepDirection(wanted, current, ratio), true
}

// cpuStartup is how long a pod that is not ready may be busy with its own start, so that its "cpu" says nothing about
// the load.
const cpuStartup = 5 * time.Minute

// usageRatio compares the average of some pods with the target. For a utilization and a manifest it rounds as
// Kubernetes does.
func (t Target) usageRatio(sum, pods float64) float64 {
	if t.Utilization > 0 {
		return math.Floor(sum*100/(pods*t.request)) / float64(t.Utilization)
	}
	if t.stepsPerUnit > 0 {
		return math.Floor(sum*t.stepsPerUnit/pods) / t.stepsPerUnit / t.PerPod
	}
	return sum / pods / t.PerPod
}

func ceilPods(x float64) int { return int(math.Ceil(min(max(x, 0), maxPods))) }
