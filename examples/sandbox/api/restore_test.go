package api_test

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

// restorable stands in for the registry, and for a restore of the row of alice's snapshot "s".
type restorable struct {
	*fixture
	images []api.Image
	lists  int
}

const snapshotKey = api.SnapshotPrefix + "alice/s"

func withRestorable(t *testing.T, test func(*restorable)) {
	withService(t, func(f *fixture) {
		r := &restorable{fixture: f}
		f.service.ListImages = func(context.Context) ([]api.Image, error) {
			r.lists++
			return slices.Clone(r.images), nil
		}

		f.alice.do("PUT sandboxes/a", fromPool)
		test(r)
	})
}

func (r *restorable) save(c client, name string) (tag string) {
	time.Sleep(time.Second)
	answer := c.do("PUT snapshots/"+name, `{"sandbox": "a"}`)
	if strings.Contains(answer, r.node.Store.Stats().Cluster) {
		r.Errorf("the answer has the store's ID: %s", answer)
	}

	tag = decode[struct{ Tag string }](answer).Tag
	r.images = append(r.images, api.Image{Name: tag, Pushed: time.Now(), HasFiles: true})
	return tag
}

func (r *restorable) backUp() (restore func()) {
	row := must(r.node.Store.Get(r.Context(), snapshotKey)).Value
	row = bytes.ReplaceAll(row, []byte(r.node.Store.Stats().Cluster), []byte("former"))
	return func() { must(r.node.Store.Put(r.Context(), snapshotKey, row)) }
}

func TestRestoredSnapshotIsCheckedOnce(t *testing.T) {
	withRestorable(t, func(r *restorable) {
		r.save(r.alice, "s")
		r.backUp()()

		r.images[0].HasFiles = false
		r.alice.expect("PUT sandboxes/b", `{"snapshot": "s"}`, 404, "has no files")

		r.images[0].HasFiles = true // another server is back
		r.alice.do("PUT sandboxes/b", `{"snapshot": "s"}`)
		r.alice.do("PUT sandboxes/c", `{"snapshot": "s"}`)
		if r.lists != 2 {
			r.Errorf("the images were listed %d times; want 2", r.lists)
		}
	})
}

func TestSnapshotThatWasReplacedAfterTheBackupIsRefused(t *testing.T) {
	withRestorable(t, func(r *restorable) {
		r.save(r.alice, "s")
		restore := r.backUp()
		r.alice.do("DELETE snapshots/s", "")
		later := r.save(r.alice, "s")
		restore()

		r.alice.expect("PUT sandboxes/b", `{"snapshot": "s"}`, 404, "was replaced")
		r.alice.do("DELETE snapshots/s", "")
		if !slices.Contains(r.removed, later) {
			r.Errorf("removed %q, and not %s", r.removed, later)
		}
	})
}

func TestDeletingAKeyRemovesItsImagesWithoutRows(t *testing.T) {
	withRestorable(t, func(r *restorable) {
		other := r.newClient("alice-2")
		other.do("PUT sandboxes/a", fromPool)
		r.save(other, "s")

		own := r.save(r.alice, "s")
		must(r.node.Store.Delete(r.Context(), snapshotKey))

		r.check(r.service.DeleteKey(r.Context(), "alice"))
		if !slices.Equal(r.removed, []string{own}) {
			r.Errorf("removed %q; want %s", r.removed, own)
		}
	})
}

// markRestored changes the pod of the only sandbox as a restore does.
func (f *fixture) markRestored() {
	key := f.node.Pods.Prefix() + f.expectPods(1)[0].Key()
	pod := decode[workload.Pod](string(must(f.node.Store.Get(f.Context(), key)).Value))
	pod.SaveAtExpiry, pod.Status.Restored = true, pod.Status.Serial
	must(f.node.Store.Put(f.Context(), key, must(json.Marshal(pod))))
}

func TestRestoredSandboxSleepsAtItsExpiryAlsoAfterAStart(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", `{"pool": "shell", "ttl": 30}`)
		f.markRestored()

		f.alice.do("POST sandboxes/a/start", `{"ttl": 30}`)
		time.Sleep(time.Minute)
		f.alice.expect("GET sandboxes/a", "", 200, "asleep")
	})
}

func TestClientLearnsThatItsSandboxWaitsForANode(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", fromPool)
		f.alice.do("POST sandboxes/a/sleep", "")
		f.markRestored()

		const formerClusters = workload.Prefix + "restore/clusters"
		must(f.node.Store.Put(f.Context(), formerClusters, must(json.Marshal([]string{f.node.Store.Stats().Cluster}))))
		f.alice.expect("POST sandboxes/a/start", "", 503, "has been restored")

		must(f.node.Store.Delete(f.Context(), formerClusters))
		f.alice.do("POST sandboxes/a/start", "")
	})
}
