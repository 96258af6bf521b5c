package builtin

import (
	"cmp"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// poolColumns returns what a kind's table shows of pools and of the pods that were taken from them.
func poolColumns(kind string) []kube.ExtraColumn {
	switch kind {
	case "Deployment":
		return []kube.ExtraColumn{{Name: "Taken", Cell: messageOf(kube.ConditionTaken)}}
	case "Pod":
		return []kube.ExtraColumn{
			{Name: "Taken-From", Cell: messageOf(kube.ConditionTaken)},
			{Name: "Expires-In", Cell: timeToExpiry},
			{Name: "Host-Address", Cell: messageOf(kube.ConditionHostAddress)},
		}
	}

	return nil
}

func messageOf(conditionType string) func(*kube.Object) string {
	return func(o *kube.Object) string {
		return kube.Field[string](cmp.Or(itemsAt(o, "status.conditions.*", "type", conditionType)...), "message")
	}
}

func timeToExpiry(pod *kube.Object) string {
	expires, err := time.Parse(time.RFC3339, messageOf(kube.ConditionExpires)(pod))
	if err != nil {
		return ""
	}
	return duration.HumanDuration(max(time.Until(expires), 0))
}
