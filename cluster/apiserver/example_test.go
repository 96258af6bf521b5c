package apiserver_test

import (
	"context"
	"fmt"
	"log"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A set that the program puts is a Deployment for Kubernetes' clients.
func Example() {
	ctx := context.Background()
	idle := func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}

	nodes, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{Run: idle}})
	if err != nil {
		log.Fatal(err)
	}
	defer nodes.Close()
	node := nodes.Node("n1")

	server, err := apiserver.Open(apiserver.Config{Node: node, Listen: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	if _, err := node.Sets.Put(ctx, "default/web", workload.Set{Replicas: 3}); err != nil {
		log.Fatal(err)
	}
	if _, err := node.Sets.Wait(ctx, "default/web"); err != nil {
		log.Fatal(err)
	}

	// Write the kubeconfig to a file for kubectl, or give it to client-go.
	admin := apiserver.User{Name: "ann", Groups: []string{"system:masters"}}
	kubeconfig, err := server.Kubeconfig(ctx, admin, time.Hour)
	if err != nil {
		log.Fatal(err)
	}

	config, err := clientcmd.RESTConfigFromKubeConfig(kubeconfig)
	if err != nil {
		log.Fatal(err)
	}

	client := dynamic.NewForConfigOrDie(config)

	deployments := schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "deployments"}
	web, err := client.Resource(deployments).Namespace("default").Get(ctx, "web", metav1.GetOptions{})
	if err != nil {
		log.Fatal(err)
	}

	status := web.Object["status"].(map[string]any)
	fmt.Println(web.GetKind(), web.GetName(), "has", status["availableReplicas"], "available pods")
	// Output: Deployment web has 3 available pods
}

// A table of the application becomes a kind, so that "kubectl get rooms" lists its rows.
func ExampleKindOf() {
	type Room struct {
		Map string `json:"map"`
	}

	ctx := context.Background()
	nodes, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true})
	if err != nil {
		log.Fatal(err)
	}
	defer nodes.Close()
	node := nodes.Node("n1")

	rooms := table.New[Room](node.Store, "/rooms/")
	if _, err := rooms.Put(ctx, "lobby", Room{Map: "desert"}); err != nil {
		log.Fatal(err)
	}

	server, err := apiserver.Open(apiserver.Config{
		Node:   node,
		Listen: "127.0.0.1:0",
		Kinds:  []apiserver.Kind{apiserver.KindOf(rooms, "game.example/v1", "Room")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()

	admin := apiserver.User{Name: "ann", Groups: []string{"system:masters"}}
	kubeconfig, err := server.Kubeconfig(ctx, admin, time.Hour)
	if err != nil {
		log.Fatal(err)
	}
	config, err := clientcmd.RESTConfigFromKubeConfig(kubeconfig)
	if err != nil {
		log.Fatal(err)
	}

	resource := schema.GroupVersionResource{Group: "game.example", Version: "v1", Resource: "rooms"}
	list, err := dynamic.NewForConfigOrDie(config).Resource(resource).List(ctx, metav1.ListOptions{})
	if err != nil {
		log.Fatal(err)
	}

	for _, room := range list.Items {
		fmt.Println(room.GetKind(), room.GetName(), room.Object["spec"])
	}
	// Output: Room lobby map[map:desert]
}
