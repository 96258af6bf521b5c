package workload

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Autoscale sets the number of a set's pods from their use of CPU and memory, or from numbers that the application
// reports ([Table.Report], [Pods.ReportMetric]), by the algorithm of Kubernetes' HorizontalPodAutoscaler.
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
	now := r.in.Now

	if a == nil {
		m.Evaluated = time.Time{}
		m.Unscaled = ""
		m.Recommendations = nil
		m.Scalings = nil
		m.Current = nil
		if r.set.omitsReplicas() {
			return max(r.presentReplicas(), 1)
		}
		return r.set.Replicas
	}

	current := r.presentReplicas()
	if current == 0 && m.Evaluated.IsZero() {
		current = r.set.Replicas
	}
	if m.Evaluated.IsZero() { // so that the set does not shrink before a whole window has agreed
		m.Recommendations = []TimedCount{{now, current}}
	}

	wanted := min(max(current, a.Min), a.Max)
	if a.isDue(r.in.Status, now) {
		m.Evaluated, m.Current = now, r.summarizeReadings(current)
		if wanted == current {
			wanted = r.evaluateAutoscale(current)
		}
	}

	if wanted != current {
		m.Scalings = append(m.Scalings, TimedCount{now, wanted - current})
	}

	r.status.Message = m.Unscaled
	r.planAgainAt(m.Evaluated.Add(a.effectivePeriod()))
	return wanted
}

// summarizeReadings returns Memory.Current.
func (r *plan) summarizeReadings(replicas int) (all []Target) {
	const limit = 1e15 // so that a sum is finite, which JSON needs
	for _, t := range r.set.Autoscale.Targets {
		readings := r.in.Readings[t.Metric]
		sum := 0.0
		pods := 0
		if readings.Set != nil {
			sum = *readings.Set
			pods = max(replicas, 1)
		} else {
			r.pods.active.Scan(func(number int) bool {
				if value, ok := readings.Pods[r.pods.byNumber[number].Name]; ok {
					sum, pods = sum+value, pods+1
				}
				return true
			})
		}

		if pods == 0 || !(math.Abs(sum) < limit) {
			continue
		}

		met := Target{Metric: t.Metric, Value: sum, PerPod: sum / float64(pods)}
		if request := r.set.Pod.Requests[t.Metric]; request > 0 {
			met.Utilization = int(min(met.PerPod*100/float64(request), math.MaxInt32))
		}

		all = append(all, met)
	}

	return all
}

func (r *plan) evaluateAutoscale(current int) int {
	a := r.set.Autoscale
	m := &r.status.Memory
	now := r.in.Now
	up, down := a.effectiveRules()
	tolerated := func(ratio float64) bool { return 1-down.Tolerance <= ratio && ratio <= 1+up.Tolerance }

	proposal, fewest := -1, 1 // without pods, only a number for the whole set can bring them back
	m.Unscaled = ""
	for _, t := range a.Targets {
		n, ok := r.proposeReplicas(t, current, tolerated)
		proposal = max(proposal, n)
		if !ok {
			m.Unscaled = "autoscaling has no reading of " + t.Metric
		}
		if r.in.Readings[t.Metric].Set != nil {
			fewest = 0
		}
	}

	if proposal < 0 && current == 0 {
		m.Unscaled += ", and no pod to report one"
	}
	if proposal < 0 || m.Unscaled != "" && proposal < current {
		return current
	}

	proposal = max(proposal, fewest)
	lowest, highest := proposal, proposal
	m.Recommendations = dropOlderThan(m.Recommendations, now.Add(-max(up.Window, down.Window)))
	for _, earlier := range m.Recommendations {
		if now.Sub(earlier.Time) < up.Window {
			lowest = min(lowest, earlier.Count)
		}
		if now.Sub(earlier.Time) < down.Window {
			highest = max(highest, earlier.Count)
		}
	}

	// Of equal recommendations the latest says it all, and the list stays short.
	m.Recommendations = slices.DeleteFunc(m.Recommendations, func(c TimedCount) bool { return c.Count == proposal })
	m.Recommendations = append(m.Recommendations, TimedCount{now, proposal})
	m.Scalings = dropOlderThan(m.Scalings, now.Add(-maxRatePeriod))

	wanted := min(max(current, lowest), highest)
	wanted = min(wanted, a.Max, current+r.allowedStep(up, current, 1))
	return max(wanted, a.Min, current-r.allowedStep(down, current, -1))
}

const maxRatePeriod = 30 * time.Minute

func dropOlderThan(counts []TimedCount, cutoff time.Time) []TimedCount {
	return slices.DeleteFunc(counts, func(c TimedCount) bool { return !c.Time.After(cutoff) })
}

// allowedStep returns by how many pods the rules let the set change now, in the direction of sign.
func (r *plan) allowedStep(rules ScalingRules, current, sign int) int {
	if rules.Disabled {
		return 0
	}

	var steps []int
	for _, rate := range rules.Rates {
		start := current // the replicas when the period began
		for _, s := range r.status.Memory.Scalings {
			if r.in.Now.Sub(s.Time) < rate.Per {
				start -= s.Count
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
func (r *plan) proposeReplicas(t Target, current int, tolerated func(ratio float64) bool) (int, bool) {
	if t.Utilization > 0 {
		t.request = float64(r.set.Pod.Requests[t.Metric])
		t.PerPod = float64(t.Utilization) * t.request / 100
	}

	readings := r.in.Readings[t.Metric]
	if readings.Set == nil {
		return r.proposeFromPods(t, readings.Pods, current, tolerated)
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
		return keepDirection(ceilPods(total/t.Value*float64(r.status.Ready)), current, total/t.Value), true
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
func (r *plan) proposeFromPods(
	t Target, readings map[string]float64, current int, tolerated func(float64) bool,
) (int, bool) {
	var sum, counted, missing, starting float64
	r.pods.active.Scan(func(number int) bool {
		p := r.pods.byNumber[number]
		switch value, ok := readings[p.Name]; {
		case p.Status.Phase != Running:
			starting++
		case !ok:
			missing++
		case t.Metric == "cpu" && !p.Status.Ready && (!p.hasBeenReady() || r.in.Now.Sub(p.Status.Created) < cpuStartup):
			starting++
		default:
			sum, counted = sum+value, counted+1
		}

		return true
	})

	if counted == 0 || t.PerPod == 0 {
		return -1, false
	}

	measured := t.usageRatio(sum, counted)
	if measured < 1 {
		sum += missing * max(t.PerPod, t.request)
		counted += missing
	} else if measured > 1 {
		counted += missing + starting
	}

	ratio := t.usageRatio(sum, counted)
	wanted := ceilPods(ratio*counted - 1e-9) // a rounding error must not add a pod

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
