package etcdapi_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// What etcd's clients write, here through the JSON gateway, is in the program's own store.
func Example() {
	store := must(raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1}))
	defer store.Close()
	server := must(etcdapi.Open(etcdapi.Config{Store: store, Listen: "127.0.0.1:0"}))
	defer server.Close()

	put := strings.NewReader(`{"key": "Z3JlZXRpbmc=", "value": "aGVsbG8="}`)
	must(http.Post("http://"+server.Addr().String()+"/v3/kv/put", "application/json", put)).Body.Close()
	fmt.Printf("%s\n", must(store.Get(context.Background(), "greeting")).Value)
	// Output: hello
}
