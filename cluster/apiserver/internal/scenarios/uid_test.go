package scenarios

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

func TestNewClustersShareNoUID(t *testing.T) {
	holders := map[string]string{}
	for _, servers := range []int{1, 1, 3} {
		cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: servers}}
		servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
			c.Do("POST", coreNS+"services", `{metadata: {name: a}, spec: {selector: {app: a}, ports: [{port: 80}]}}`)
			c.Do("POST", appsNS+"deployments", `{metadata: {name: a}, spec: {selector: {matchLabels: {app: a}},
  template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: i}]}}}}`)
			time.Sleep(10 * time.Second)

			objects := listAllUIDs(c)
			if len(objects) < 20 {
				t.Fatalf("the cluster has only %v", objects)
			}
			for uid, object := range objects {
				if earlier := holders[uid]; earlier != "" {
					t.Errorf("%s has the UID of %s in another cluster", object, earlier)
				}
				holders[uid] = object
			}
		})
	}
}

// listAllUIDs returns the resource and name of each stored object, by its UID.
func listAllUIDs(c *servertest.Cluster) map[string]string {
	objects := map[string]string{}
	for _, path := range listCollections(c) {
		for _, item := range kube.Field[[]any](c.Try("GET", path, "").Object, "items") {
			meta := item.(map[string]any)["metadata"].(map[string]any)
			if uid, isStored := meta["uid"].(string); isStored {
				objects[uid] = path + "/" + meta["name"].(string)
			}
		}
	}

	return objects
}

func listCollections(c *servertest.Cluster) (paths []string) {
	groups := []string{"/api/v1"}
	for _, group := range kube.Field[[]any](c.Get("/apis").Object, "groups") {
		version := group.(map[string]any)["preferredVersion"].(map[string]any)
		groups = append(groups, "/apis/"+version["groupVersion"].(string))
	}

	for _, group := range groups {
		for _, entry := range kube.Field[[]any](c.Get(group).Object, "resources") {
			resource := entry.(map[string]any)
			if slices.Contains(resource["verbs"].([]any), "list") {
				paths = append(paths, group+"/"+resource["name"].(string))
			}
		}
	}

	return paths
}
