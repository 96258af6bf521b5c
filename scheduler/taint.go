package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
)

// Effect is what a taint does to pods that do not tolerate it.
type Effect string

// The taint effects. NoExecute also evicts running pods: see [State.Evictions].
const (
	NoSchedule       Effect = "NoSchedule"
	PreferNoSchedule Effect = "PreferNoSchedule"
	NoExecute        Effect = "NoExecute"
)

// Taint keeps pods away from a node.
type Taint struct {
	Key, Value string
	Effect     Effect
	Added      time.Time // when a NoExecute taint was added; zero: unknown
}

// String formats the taint as kubectl does: key=value:Effect.
func (t Taint) String() string {
	if t.Value == "" {
		return t.Key + ":" + string(t.Effect)
	}
	return t.Key + "=" + t.Value + ":" + string(t.Effect)
}

func (t Taint) sameKeyAndEffect(o Taint) bool { return t.Key == o.Key && t.Effect == o.Effect }

// ParseTaint reads a taint as kubectl writes it: "key=value:NoSchedule" or "key:NoSchedule".
func ParseTaint(s string) (Taint, error) {
	what, effect, ok := strings.Cut(s, ":")
	key, value, _ := strings.Cut(what, "=")

	t := Taint{Key: key, Value: value, Effect: Effect(effect)}
	if !ok || key == "" || !t.Effect.isKnown() {
		return Taint{}, &clusterparts.FieldError{
			Object: fmt.Sprintf("taint %q", s),
			Reason: "want key=value:NoSchedule, PreferNoSchedule or NoExecute",
		}
	}

	return t, nil
}

func (e Effect) isKnown() bool {
	return e == NoSchedule || e == PreferNoSchedule || e == NoExecute
}

// Operator is how a toleration matches a taint's value.
type Operator string

// The operators of tolerations. The zero value stands for Equal.
const (
	OpEqual       Operator = "Equal"
	OpExists      Operator = "Exists"
	OpLessThan    Operator = "Lt" // the taint's value is an integer below the toleration's
	OpGreaterThan Operator = "Gt" // the taint's value is an integer above the toleration's
)

// Toleration lets a pod onto nodes with the taints that it matches.
type Toleration struct {
	Key      string // empty with OpExists: every taint
	Operator Operator
	Value    string // empty with OpExists
	Effect   Effect // empty: every effect
	Seconds  *int64 // how long a NoExecute taint is tolerated; nil: forever
}

// Tolerates reports whether the toleration matches a taint.
func (t Toleration) Tolerates(taint Taint) bool {
	switch {
	case t.Effect != "" && t.Effect != taint.Effect:
		return false
	case t.Key != "" && t.Key != taint.Key:
		return false
	case t.Operator == OpExists:
		return true
	case t.Operator == OpLessThan || t.Operator == OpGreaterThan:
		limit, limitOK := parseTaintNumber(t.Value)
		value, valueOK := parseTaintNumber(taint.Value)
		return limitOK && valueOK && value != limit && (value < limit) == (t.Operator == OpLessThan)
	default:
		return t.Key != "" && t.Value == taint.Value
	}
}

// parseTaintNumber accepts only the canonical form of an integer, as Kubernetes does.
func parseTaintNumber(s string) (int64, bool) {
	n, err := strconv.ParseInt(s, 10, 64)
	return n, err == nil && strconv.FormatInt(n, 10) == s
}

func toleratesTaint(ts []Toleration, taint Taint) bool {
	return slices.ContainsFunc(ts, func(t Toleration) bool { return t.Tolerates(taint) })
}

// Due is a taint-based eviction: the pod must leave the node at the given time.
type Due struct {
	Pod  PodRef
	Node string
	At   time.Time
}

// Evictions lists the pods that must be evicted because of NoExecute taints, earliest first. A pod is due at once if it
// does not tolerate a taint, or else when the first toleration that it needs expires. The expiry counts from
// Taint.Added (from now if Added is zero), or from the pod's arrival if that is later. The State evicts nothing itself.
func (s *State) Evictions(now time.Time) (due []Due) {
	s.lockForRead()
	defer s.mu.Unlock()

	return s.listEvictions(keysInOrder(s.evictingNodes), now)
}

// EvictionsOn is [State.Evictions] for one node, and takes time only for the pods of that node.
func (s *State) EvictionsOn(node string, now time.Time) (due []Due) {
	s.lockForRead()
	defer s.mu.Unlock()

	if _, isTainted := s.evictingNodes[node]; isTainted {
		return s.listEvictions([]string{node}, now)
	}
	return nil
}

func (s *sharedState) listEvictions(nodes []string, now time.Time) (due []Due) {
	for _, node := range nodes {
		for _, p := range s.eng.Node(node).Pods {
			tolerations := compiledSpecOf(p.Spec).pod.Tolerations
			at, ever := taintEvictionTime(tolerations, s.nodes[node].Taints, now, max(p.Started, p.AssignedAt))
			if ever && !p.Terminating {
				due = append(due, Due{podRefOf(p), node, at})
			}
		}
	}

	slices.SortFunc(due, func(a, b Due) int { return cmp.Or(a.At.Compare(b.At), comparePodRefs(a.Pod, b.Pod)) })
	return due
}

// taintEvictionTime returns when taints evict a pod that arrived at from, if ever. For each taint, the first matching
// toleration applies.
func taintEvictionTime(tolerations []Toleration, taints []Taint, now time.Time, from int64) (at time.Time, ever bool) {
	for _, taint := range taints {
		if taint.Effect != NoExecute {
			continue
		}

		since := taint.Added
		if since.IsZero() {
			since = now
		}

		if came := time.Unix(0, from); from != 0 && since.Before(came) {
			since = came.UTC()
		}

		i := slices.IndexFunc(tolerations, func(t Toleration) bool { return t.Tolerates(taint) })
		if i >= 0 {
			if tolerations[i].Seconds == nil {
				continue
			}
			since = since.Add(time.Duration(min(max(*tolerations[i].Seconds, 0), 1<<32)) * time.Second)
		}

		if !ever || since.Before(at) {
			at, ever = since, true
		}
	}

	return at, ever
}
