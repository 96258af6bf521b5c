package nodeapi_test

import (
	"log"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/nodeapi"
)

// A server whose metrics Prometheus finds through the API. A worker needs only the addon.
func ExampleAddon() {
	node, err := cluster.Open(cluster.Config{
		Name:   "n1",
		Dir:    "/var/lib/app",
		Run:    cluster.Processes{}.Run,
		Addons: []cluster.Addon{nodeapi.Addon(nodeapi.Config{Listen: ":10250"})},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	api, err := apiserver.Open(apiserver.Config{Node: node, Listen: ":6443"})
	if err != nil {
		log.Print(err)
		return
	}

	<-api.Done()
}
