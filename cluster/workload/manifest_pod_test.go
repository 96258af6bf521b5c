package workload

import (
	"fmt"
	"strings"
	"testing"
)

func TestAnnotationMakesPodsStayOnTheirNodes(t *testing.T) {
	for _, value := range []string{"true", "false", "yes"} {
		s, err := FromManifest(fmt.Appendf(nil, `{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "till"}, "spec": {
			"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}, "annotations": {%q: %q}},
			"spec": {"containers": [{"name": "c", "image": "i"}]}}}}`, AnnotationStayOnNode, value))
		refused := strings.Contains(fmt.Sprint(err, s.nearMisses()), AnnotationStayOnNode)
		if s.Pod.StayOnNode != (value == "true") || refused != (value == "yes") {
			t.Errorf("%s: %v, %v", value, s.Pod.StayOnNode, err)
		}
	}
}
