package setview

import (
	"encoding/json"

	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// encodeBudget returns the manifest that a budget was made from, with the spec of its row if Go has written that since.
func (s *source) encodeBudget() []byte {
	var kept struct{ Object map[string]any }
	kv, _ := s.reader.Get(keys.ObjectKey(s.row.Key)) // it changes only with the row
	if kv.Mod < s.row.Create || json.Unmarshal(kv.Value, &kept) != nil || kept.Object == nil {
		kept.Object = map[string]any{}
	} else if kv.Mod == s.row.Mod {
		return kube.Encode(kept.Object)
	}

	var b workload.Budget
	if json.Unmarshal(s.row.Value, &b) != nil {
		return nil
	}

	spec := map[string]any{"selector": b.Selector}
	if b.MinAvailable != 0 {
		spec["minAvailable"] = b.MinAvailable
	} else {
		spec["maxUnavailable"] = b.MaxUnavailable
	}

	if b.AlwaysEvictUnready {
		spec["unhealthyPodEvictionPolicy"] = policyv1.AlwaysAllow
	}

	kept.Object["spec"] = spec
	return kube.Encode(kept.Object)
}

func describeBudget(s *source, _ *kube.Object) any {
	r := &s.report
	allowed := metav1.Condition{
		Type: policyv1.DisruptionAllowedCondition, Status: metav1.ConditionTrue, Reason: policyv1.SufficientPodsReason,
		ObservedGeneration: s.observedGeneration(), LastTransitionTime: s.lastTransition(),
	}
	if r.Current <= r.Wanted {
		allowed.Status = metav1.ConditionFalse
		allowed.Reason = policyv1.InsufficientPodsReason
	}

	return &policyv1.PodDisruptionBudgetStatus{
		ObservedGeneration: s.observedGeneration(),
		CurrentHealthy:     int32(r.Current),
		DesiredHealthy:     int32(r.Wanted),
		ExpectedPods:       int32(r.Expected),
		DisruptionsAllowed: int32(max(r.Current-r.Wanted, 0)),
		Conditions:         []metav1.Condition{allowed},
	}
}
