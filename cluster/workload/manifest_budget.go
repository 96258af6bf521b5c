package workload

import (
	"cmp"
	"encoding/json"

	"github.com/clusterparts/clusterparts"
)

// BudgetFromManifest converts the JSON manifest of a policy/v1 PodDisruptionBudget, and also returns the paths of the
// fields that the Budget leaves out. The error joins a *clusterparts.FieldError for each invalid field.
func BudgetFromManifest(data json.RawMessage) (b Budget, unread []string, err error) {
	r, err := openManifest(data, map[string][]string{"PodDisruptionBudget": {"policy/v1"}})
	if err != nil {
		return Budget{}, nil, err
	}

	spec := r.root.takeObject("spec")
	b = Budget{Namespace: r.namespace, Name: r.name, Selector: spec.takeSelector("selector")}
	if b.Selector == nil { // it selects no pod
		b.Selector, _ = clusterparts.NewSelector(nil, // the requirements are valid
			clusterparts.Requirement{Key: LabelSet, Operator: clusterparts.OpExists},
			clusterparts.Requirement{Key: LabelSet, Operator: clusterparts.OpDoesNotExist})
	}

	if spec.hasField("minAvailable") {
		if spec.hasField("maxUnavailable") {
			r.Add("spec", "must not have both minAvailable and maxUnavailable")
		}
		// 0 would stand for an absent field.
		b.MinAvailable = cmp.Or(spec.takeAmount("minAvailable", 0, 100), Percent(0))
	}

	b.MaxUnavailable = spec.takeAmount("maxUnavailable", 0, 100)
	b.AlwaysEvictUnready = takeOneOf(spec, "unhealthyPodEvictionPolicy", "IfHealthyBudget",
		"AlwaysAllow") == "AlwaysAllow"

	unread, err = r.finishReading(b.Validate)
	if err != nil {
		return Budget{}, nil, err
	}

	return b, unread, nil
}
