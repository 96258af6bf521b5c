package registry_test

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestWorkerPullsOnlyWhatItsPodsName(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s, p := newSiteWithWorkers(t, 2, 2, nil), newPicture(1<<20)
		s.members["n1"].push("1", p)
		for worker, name := range map[string]string{"w1": app, "w2": registry.Host + "/app/other"} {
			must(s.Node("n1").Pods.Put(t.Context(), "default/"+worker, workload.Pod{
				Image:        name,
				NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: worker},
			}))
		}

		time.Sleep(30 * time.Second)
		holders := s.holders(p.layer)
		if !slices.Equal(holders, []string{"n1", "n2"}) || s.members["n1"].Stats().Lacking > 0 {
			t.Errorf("the layer is on %v: %+v", holders, s.members["n1"].Stats())
		}

		s.members["w1"].expectPull(app, p)

		for _, node := range []string{"n1", "w2"} {
			const want = registry.Host + " answers 404 Not Found: the registry has no such image"
			_, err := s.members[node].images.Pull(t.Context(), registry.Host+"/app/other", image.PullOptions{})
			if !errors.Is(err, image.ErrNotFound) || !strings.HasSuffix(err.Error(), want) {
				t.Errorf("a missing image on %s: %v", node, err)
			}
		}

		if _, err := s.members["w2"].images.Pull(t.Context(), app, image.PullOptions{}); !errors.Is(err,
			image.ErrDenied) {
			t.Errorf("a worker without such a pod: %v", err)
		}
		if _, err := s.members["w1"].Push(t.Context(), app, "app:2"); !errors.Is(err, cluster.ErrNoStore) {
			t.Errorf("Push on a worker: %v", err)
		}

		s.members["w1"].expect(421, "GET", "/v2/app/manifests/1", nil)

		expect := func(status int, worker, pod, request string) {
			t.Helper()
			c := must(s.Node(worker).DialAddon(t.Context(), "", "registry"))
			defer c.Close()
			fmt.Fprintf(c, "%s HTTP/1.0\r\nClusterparts-Pod: default/%s\r\n\r\n", request, pod)
			if got := must(http.ReadResponse(bufio.NewReader(c), nil)).StatusCode; got != status {
				t.Errorf("%s by %s: %d; want %d", request, worker, got, status)
			}
		}

		layer := digest.FromBytes(p.layer).String()
		expect(200, "w1", "w1", "GET /v2/app/manifests/1")
		expect(403, "w2", "w1", "GET /v2/app/manifests/1")
		expect(403, "w2", "w2", "GET /v2/app/manifests/1")
		expect(404, "w2", "w2", "GET /v2/app/other/blobs/"+layer)

		for _, request := range []string{
			"DELETE /v2/app/manifests/1",
			"PUT /v2/app/manifests/1",
			"POST /v2/app/blobs/uploads/",
			"GET /v2/app/blobs/uploads/1",
			"GET /v2/app/tags/list",
			"GET /copies/" + layer,
			"PUT /copies/" + layer,
			"GET /layers/" + layer + "/host",
		} {
			expect(403, "w1", "w1", request)
		}

		must(s.Node("n1").Pods.Delete(t.Context(), "default/w1"))
		time.Sleep(10 * time.Second)
		expect(403, "w1", "w1", "GET /v2/app/manifests/1")
	})
}
