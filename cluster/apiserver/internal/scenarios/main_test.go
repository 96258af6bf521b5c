package scenarios

import (
	"fmt"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

const (
	coreNS   = "/api/v1/namespaces/default/"
	leasesNS = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
	appsNS   = "/apis/apps/v1/namespaces/default/"
)

func onOneServer(t *testing.T, test func(*testing.T, *servertest.Cluster)) {
	t.Helper()
	servertest.Run(t, servertest.Config{}, test)
}

// wantAt takes paths, each followed by its value.
func wantAt(t *testing.T, a servertest.Answer, pairs ...string) {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if got := a.At(pair[0]); got != pair[1] {
			t.Errorf("%s is %s; want %s in %.1500s", pair[0], got, pair[1], a.Body)
		}
	}
}

func plainDeployment(name string, replicas int, moreMetadata string) string {
	return fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s, %s}, spec: {replicas: %d, selector: {matchLabels: {app: %[1]s}},
  template: {metadata: {labels: {app: %[1]s}}, spec: {containers: [{name: a, image: a, resources: {requests: {cpu: 10m}}}]}}}}`, name, moreMetadata, replicas)
}
