package ledger

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestWorkerBringsNewerFilesOnlyUntilItHasJoined(t *testing.T) {
	for name, c := range map[string]struct {
		row       string
		isAdopted bool
	}{
		"newer than the backup":      {"", true},
		"with the labels of a token": {`{"name":"w","labels":{"pool":"boxes"}}`, true},
		"in the backup":              {`{"name":"w","status":{"state":"Lost","cluster":"former"}}`, true},
		"back already":               {`{"name":"w","status":{"state":"Up","cluster":"PRESENT"}}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			forWorker(t, func(t *testing.T, l Ledger) {
				ctx, pods := t.Context(), schema.Unchecked[workload.Pod](l.Store, schema.Pods)
				saved := workload.Pod{Namespace: "default", Name: "box", Image: "base", KeepFiles: true}
				saved.Status = workload.PodStatus{Created: time.Now().UTC(), Phase: workload.Failed, Restored: 5}
				must(pods.Put(ctx, saved.Key(), saved))
				if c.row != "" {
					must(l.Store.Put(ctx, schema.Nodes+"w", []byte(with(c.row, "PRESENT", l.Store.Stats().Cluster))))
				}

				if isAsked := must(l.Survey(ctx)).WantsPods; isAsked != c.isAdopted {
					t.Errorf("the worker is asked for its files: %t", isAsked)
				}

				found := volume.KeptPod{Key: saved.Key(), Created: saved.Status.Created, Serial: 8, Placement: 9}
				must(l.Enter(ctx, volume.Finding{Kind: volume.Kept, Pod: found}))
				if s := must(pods.Get(ctx, saved.Key())).Value.Status; (s.Node == "w") != c.isAdopted {
					t.Errorf("the pod has %+v", s)
				}
			})
		})
	}
}
