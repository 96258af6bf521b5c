package policy

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// family is the policies of one kind, with their bindings.
type family struct {
	*Policies
	policies, bindings *kube.Type
	// current returns the index as of the replica.
	current func(context.Context) (*index, error)

	// These are from the last index, so that the next decodes only what has changed.
	decodedPolicies map[*kube.Entry]*policy
	decodedBindings map[*kube.Entry]*binding
}

func (p *Policies) newFamily(types kube.Catalog, kind string) *family {
	f := &family{
		Policies: p,
		policies: types.Kind(group, kind),
		bindings: types.Kind(group, kind+"Binding"),
	}

	f.current = storage.Memoize(p.registry.Store, f.buildIndex, f.policies.View, f.bindings.View)
	f.policies.Validate = f.validatePolicy
	f.bindings.Validate = f.validateBinding
	return f
}

// pair is a policy with one of its bindings. Neither has an effect without the other.
type pair struct {
	policy  *policy
	binding *binding
}

// index finds the few pairs that may select a request, however many namespaces have policies of their own.
type index struct {
	pairs []pair

	mu         sync.Mutex
	byResource map[string]*resourceIndex // by the plural; each is made when a request first needs it
}

// resourceIndex has the pairs whose rules name one resource.
type resourceIndex struct {
	all []pair
	// byLabel has the pairs that select only namespaces with a certain label, and anywhere has the others.
	byLabel  map[label][]pair
	anywhere []pair
}

type label struct{ key, value string }

func (f *family) buildIndex(ctx context.Context) (*index, error) {
	policies, err := decodeAll(ctx, f.registry.Store, f.policies, f.decodedPolicies, f.decodePolicy)
	if err != nil {
		return nil, err
	}

	bindings, err := decodeAll(ctx, f.registry.Store, f.bindings, f.decodedBindings, decodeBinding)
	if err != nil {
		return nil, err
	}

	f.decodedPolicies, f.decodedBindings = policies, bindings
	byName := make(map[string]*policy, len(policies))
	for _, p := range policies {
		byName[p.name] = p
	}

	x := &index{byResource: map[string]*resourceIndex{}}
	for _, b := range bindings {
		if p := byName[b.PolicyName]; p != nil {
			x.pairs = append(x.pairs, pair{p, b})
		}
	}

	return x, nil
}

func decodeAll[T any](
	ctx context.Context, s *storage.Store, t *kube.Type, known map[*kube.Entry]*T, decode func(*kube.Entry) *T,
) (map[*kube.Entry]*T, error) {
	entries, err := s.List(ctx, t.View, "")
	if err != nil {
		return nil, fmt.Errorf("listing the %s: %w", t.Plural, err)
	}

	all := make(map[*kube.Entry]*T, len(entries))
	for _, e := range entries {
		decoded := known[e]
		if decoded == nil {
			decoded = decode(e)
		}
		all[e] = decoded
	}

	return all, nil
}

// findCandidates returns, in any order, all pairs that select a request, and perhaps others. Callers must not modify
// the result.
func (x *index) findCandidates(ctx context.Context, r *admission.Request) ([]pair, error) {
	if len(x.pairs) == 0 {
		return nil, nil
	}

	of := x.indexResource(r.Type.Plural)
	if len(of.byLabel) == 0 {
		return of.all, nil
	}

	set, err := r.NamespaceLabels(ctx)
	if err != nil || set == nil {
		return of.all, err
	}

	found := slices.Clip(of.anywhere)
	for key, value := range set {
		found = append(found, of.byLabel[label{key, value}]...)
	}

	return found, nil
}

func (x *index) indexResource(plural string) *resourceIndex {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.byResource[plural] == nil {
		x.byResource[plural] = newResourceIndex(x.pairs, plural)
	}
	return x.byResource[plural]
}

func newResourceIndex(pairs []pair, plural string) *resourceIndex {
	x := &resourceIndex{byLabel: map[label][]pair{}}
	var demands [][]demand // of each pair in x.all
	popularity := map[label]int{}
	for _, p := range pairs {
		if !p.policy.matcher.MayMatch(plural) || !p.binding.matcher.MayMatch(plural) {
			continue
		}

		own := append(demandsOf(p.policy.matcher.Namespaces), demandsOf(p.binding.matcher.Namespaces)...)
		for _, l := range slices.Concat(own...) {
			popularity[l]++
		}

		x.all = append(x.all, p)
		demands = append(demands, own)
	}

	// Any one of its demands finds a pair. That which the fewest pairs share finds the fewest others too.
	rarerFirst := func(a, b demand) int { return popularity[a[0]] - popularity[b[0]] }
	for i, p := range x.all {
		if len(demands[i]) == 0 {
			x.anywhere = append(x.anywhere, p)
			continue
		}

		for _, l := range slices.MinFunc(demands[i], rarerFirst) {
			x.byLabel[l] = append(x.byLabel[l], p)
		}
	}

	return x
}

// demand is the labels of which a selector wants one. They have the same key, so a namespace has at most one of them.
type demand []label

func demandsOf(selector labels.Selector) (all []demand) {
	requirements, _ := selector.Requirements()
	for _, r := range requirements {
		if r.Operator() != selection.Equals && r.Operator() != selection.In {
			continue
		}

		values := r.ValuesUnsorted()
		slices.Sort(values)

		var choices demand
		for _, value := range slices.Compact(values) {
			choices = append(choices, label{r.Key(), value})
		}
		all = append(all, choices)
	}

	return all
}
