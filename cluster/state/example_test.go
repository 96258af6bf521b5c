package state_test

import (
	"context"
	"fmt"
	"log"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// Tables need a store or a client, and no node.
func ExampleTables_Apply() {
	ctx := context.Background()
	store, err := raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	tables := state.NewTables(state.Config{Store: store, Network: state.PodNetwork{Mode: state.Loopback}})

	_, applied, err := tables.Apply(ctx,
		[]byte(`{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}], later: true}}`))
	fmt.Println(applied[0].Key, applied[0].Unread, err)

	services, _ := tables.Kind("Service")
	object, err := services.Get(ctx, "default", "web")
	fmt.Println(string(object.Written), err)
	// Output:
	// default/web [spec.later] <nil>
	// {"apiVersion":"v1","kind":"Service","metadata":{"name":"web"},"spec":{"later":true,"ports":[{"port":80}]}} <nil>
}
