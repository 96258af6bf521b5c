package scheduler

import (
	"math"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Budget is a PodDisruptionBudget: it limits how many pods may be disrupted at once.
type Budget struct {
	Namespace, Name string
	Selector        *clusterparts.Selector // nil selects no pod, and an empty selector all pods of the namespace
	Allowed         int32                  // how many more pods may be disrupted now
	Disrupted       []string               // names of pods being disrupted that Allowed already accounts for
}

// Key returns namespace/name.
func (b Budget) Key() string { return b.Namespace + "/" + b.Name }

// Validate returns a [*clusterparts.FieldError] for each invalid field, joined.
func (b Budget) Validate() error {
	c := newValidator("PodDisruptionBudget " + b.Key())
	c.checkNameSyntax("metadata.namespace", b.Namespace, manifest.DNSLabel)
	c.checkNameSyntax("metadata.name", b.Name, manifest.DNSSubdomain)
	if b.Allowed < 0 {
		c.Add("status.disruptionsAllowed", "must not be negative")
	}
	return c.Err()
}

// SetBudget adds or replaces a budget. Commit deducts its victims from Allowed until the budget is set again, or until
// SetPod shows that a victim is not terminating after all. An invalid budget is rejected with the error of
// [Budget.Validate].
func (s *State) SetBudget(new Budget) error {
	return s.applyIfValid(new.Validate(), budgetMutation(new.Key(), &engine.Budget{
		Namespace: new.Namespace,
		Selector:  cloneSelector(new.Selector),
		Allowed:   new.Allowed,
		Disrupted: slices.Clone(new.Disrupted),
	}))
}

// DeleteBudget removes a budget by its Key. An unknown key is not an error.
func (s *State) DeleteBudget(key string) error {
	return s.applyIf(func() bool { return s.eng.HasBudget(key) }, budgetMutation(key, nil))
}

// budgetMutation sets a budget, or deletes it if b is nil.
func budgetMutation(key string, b *engine.Budget) mutation {
	return &valueMutation[*engine.Budget]{b, func(s *sharedState, b *engine.Budget) *engine.Budget {
		return s.eng.SetBudget(key, b)
	}}
}

// BudgetsOf returns the keys of the budgets that select a pod and do not list it in Disrupted, sorted.
func (s *State) BudgetsOf(ref PodRef) (keys []string) {
	s.lockForWrite()
	defer s.mu.Unlock()

	if p := s.lookupPod(ref); p != nil {
		for _, c := range s.eng.BudgetCharges(p) {
			keys = append(keys, c.Key)
		}
	}
	return keys
}

// ChargeVictim deducts a victim from those of its budgets that have been set again since Commit. If one of them allows
// no more disruptions, ChargeVictim changes nothing and returns false, unless the plan has chosen to exceed a budget of
// the victim. Call it just before you evict the victim, and spare the victim if it fails.
func (s *State) ChargeVictim(ref PodRef) bool {
	s.lockForWrite()
	defer s.mu.Unlock()

	p := s.lookupPod(ref)
	if p == nil {
		return true
	}

	isSpent := func(c engine.BudgetCharge) bool { return !c.IsCharged && c.Left <= 0 }
	if !p.IsBeyondBudget && slices.ContainsFunc(s.eng.BudgetCharges(p), isSpent) {
		return false
	}
	s.chargeBudgets(p, true)
	return true
}

// chargeBudgets deducts an eviction from the pod's budgets, as Kubernetes does until the next status update, or gives
// it back.
func (s *State) chargeBudgets(p *engine.Pod, isCharged bool) {
	name := p.Name
	for _, c := range s.eng.BudgetCharges(p) {
		if c.IsCharged == isCharged {
			continue
		}
		s.applyMutation(&valueMutation[bool]{isCharged, func(s *sharedState, isCharged bool) bool {
			return s.eng.SetCharged(c.Key, name, isCharged)
		}})
	}
}

// refundSparedVictim gives back the charges of a pod that stays after all. old may be nil.
func (s *State) refundSparedVictim(old, next *engine.Pod) {
	if old != nil && old.Terminating && old.Node == next.Node && isRunning(next) {
		s.chargeBudgets(old, false)
	}
}

// listOverdrafts returns how far the current simulation's evictions exceed the budgets.
func (s *sharedState) listOverdrafts(evictions []Eviction) engine.Overdrafts {
	if len(evictions) == 0 {
		return nil
	}

	overdrafts := engine.Overdrafts{}
	for _, e := range evictions {
		s.eng.AddOverdrafts(overdrafts, s.lookupPod(e.Pod))
	}
	return overdrafts
}

// describeGang is the engine's DescribeGang.
func (s *sharedState) describeGang(key string) (running []*engine.Pod, spare int) {
	g := s.gangs[key]
	if g == nil {
		return s.runningMembers(key), math.MaxInt
	}
	return s.runningMembers(key), s.countPresentMembers(key) - g.Min
}
