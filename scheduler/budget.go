package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Budget is a PodDisruptionBudget: it limits how many pods may be disrupted at once.
type Budget struct {
	Namespace, Name string
	Selector        *clusterparts.Selector // an empty selector matches all pods, but preemption ignores it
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

// SetBudget adds or replaces a budget. An invalid budget is rejected with the error of [Budget.Validate].
func (s *State) SetBudget(new Budget) error {
	new.Disrupted, new.Selector = slices.Clone(new.Disrupted), cloneSelector(new.Selector)
	return s.applyIfValid(new.Validate(), budgetMutation(&new, new.Key()))
}

// DeleteBudget removes a budget by its Key. An unknown key is not an error.
func (s *State) DeleteBudget(key string) error {
	s.lockForWrite()
	defer s.mu.Unlock()
	if s.budgets[key] != nil {
		s.applyMutation(budgetMutation(nil, key))
	}
	return nil
}

func budgetMutation(b *Budget, key string) mutation {
	return &valueMutation[*Budget]{b, func(s *sharedState, b *Budget) *Budget {
		old := s.budgets[key]
		if b == nil {
			delete(s.budgets, key)
			s.eng.SetBudget(key, nil)
			return old
		}

		s.budgets[key] = b
		s.eng.SetBudget(key, &engine.Budget{
			Key:       key,
			Namespace: b.Namespace,
			Selector:  b.Selector,
			Allowed:   b.Allowed,
			Disrupted: b.Disrupted,
		})

		return old
	}}
}

// chargeBudgets deducts an eviction from the pod's budgets, as Kubernetes does until the next status update.
func (s *State) chargeBudgets(p *engine.Pod) {
	for _, b := range s.eng.BudgetsFor(p, false) {
		less := *s.budgets[b.Key]
		less.Allowed, less.Disrupted = max(less.Allowed-1, 0), append(slices.Clone(less.Disrupted), p.Name)
		s.applyMutation(budgetMutation(&less, b.Key))
	}
}
