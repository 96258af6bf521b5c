package workload

import "testing"

// Pods are measured as a whole.
func TestContainerOfAMetricIsNamedAsUnread(t *testing.T) {
	text := yamlToJSON(t, autoscalerText(`metrics: [
		{type: ContainerResource, containerResource: {name: cpu, container: app, target: {type: Utilization, averageUtilization: 60}}}]`))
	const path = "spec.metrics[0].containerResource.container"

	unread, err := Runtime{Containers: true}.UnreadFields(text)
	if err != nil {
		t.Fatal(err)
	}

	expectSameJSON(t, "what Apply names", unread, []string{path})
	a, _ := decodeAutoscaler(text)
	s := a.applyToSet(Set{Replicas: 1, Pod: Pod{Requests: map[string]int64{"cpu": 500}}})
	expectSameJSON(t, "what the status names", s.Unread, []string{a.key + ": " + path})
}
