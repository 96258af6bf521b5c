package workload

import (
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

// The other deprecated names are called by the tests of their features.

func TestDeprecatedCallsWriteAPodAndItsConditions(t *testing.T) {
	parsed, err := ParseManifest([]byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
		"containers": [{"name": "app", "image": "app"}], "readinessGates": [{"conditionType": "example.com/warm"}]}}`))
	if err != nil {
		t.Fatal(err)
	}

	inSetLab(t, "pod", func(l *setLab) {
		l.update(func(tx *raftstore.Tx) error { return parsed.PutTx(tx, l.Tables, nil) })
		l.update(func(tx *raftstore.Tx) error {
			return l.Pods.ReplaceConditionsTx(tx, "default/p", []PodCondition{{Type: "example.com/warm", True: true}})
		})

		if got := l.getPod("default/p").Status.Conditions; len(got) != 1 || !got[0].True {
			l.Errorf("the conditions are %+v", got)
		}
	})
}

func TestDeprecatedCallReleasesAPod(t *testing.T) {
	inSetLab(t, "set", func(l *setLab) {
		key := l.putSet("ReplicaSet", "web", "replicas: 1", "v1")[0].Key()
		l.update(func(tx *raftstore.Tx) error { return l.Pods.ReleaseFromSetTx(tx, key) })

		if owner := l.getPod(key).Owner; owner != "" {
			l.Errorf("the pod still belongs to %s", owner)
		}
	})
}
