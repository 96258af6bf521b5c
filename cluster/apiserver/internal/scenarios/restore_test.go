package scenarios

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The backup was made with this key. format1.json has its objects by path, as they were shown then, and a token that
// was valid.
var format1Key = []byte("0123456789abcdef0123456789abcdef")

type format1 struct {
	Token   string
	Objects map[string]*kube.Object
}

func TestFormat1IsRestoredWhole(t *testing.T) {
	var then format1
	backup, err1 := os.ReadFile("testdata/format1.backup")

	text, err2 := os.ReadFile("testdata/format1.json")
	if err := errors.Join(err1, err2, json.Unmarshal(text, &then)); err != nil {
		t.Fatal(err)
	}

	restore := func(p *cluster.Parts) {
		p.SecretKey = format1Key
		store := raftstore.Config{Name: p.Store.Name, Cluster: p.Store.Cluster, Dir: p.Store.Dir, FS: p.Store.FS}
		_, err := raftstore.Restore(store, bytes.NewReader(backup))
		if err != nil {
			t.Error(err)
		}
	}

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Node: cluster.Config{Tune: restore}}},
		func(t *testing.T, c *servertest.Cluster) {
			time.Sleep(time.Minute) // for the garbage collector
			for path, want := range then.Objects {
				got := c.As().With("Authorization", "Bearer "+then.Token).Get(path).Object
				for _, field := range strings.Fields("spec data rules message metadata.uid metadata.creationTimestamp metadata.finalizers metadata.ownerReferences metadata.managedFields") {
					at := strings.Split(field, ".")
					a, b := kube.Field[any](want, at...), kube.Field[any](got, at...)
					if !equality.Semantic.DeepDerivative(a, b) {
						// Later versions may have more defaults.
						t.Errorf("%s: %s was %v, and is %v", path, field, a, b)
					}
				}
			}

			const owner = "/apis/x.example/v1/things/owner"
			wantAt(t, c.Watch(coreNS + "pods?resourceVersion=" + then.Objects[owner].GetResourceVersion())[0],
				"object.code", "410")
			from := c.Get(coreNS + "configmaps").GetResourceVersion()
			c.Do("DELETE", owner, "")
			c.Await(appsNS+"deployments/web", "code", "404")
			wantAt(t, c.Watch(coreNS + "configmaps?resourceVersion=" + from)[0], "type", "MODIFIED",
				"object.metadata.deletionGracePeriodSeconds", "0")
		})
}
