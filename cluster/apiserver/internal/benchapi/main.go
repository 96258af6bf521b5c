// Benchapi is our side of the area apiserver of bench: a server with its store on the disk. It runs in a network
// namespace of its own.
//
//	benchapi DIR
//
// It serves on 127.0.0.1:6443, for the token "bench".
package main

import (
	"errors"
	"log"
	"net/http"
	"os"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
)

func main() {
	cfg := cluster.Config{
		Name:       "box",
		Dir:        os.Args[1] + "/node",
		Listen:     "127.0.0.1:7000",
		PodNetwork: cluster.PodNetwork{Mode: cluster.Loopback, NodeBits: 13},
		Tune:       func(p *cluster.Parts) { p.Scheduler = nil }, // the peer has none either
	}
	node, err := cluster.Open(cfg)
	if err != nil {
		log.Fatal(err)
	}

	_, err = apiserver.Open(apiserver.Config{Node: node, Listen: "127.0.0.1:6443", Authenticate: authenticate})
	if err != nil {
		log.Fatal(err)
	}

	<-node.Done()
	log.Fatal(node.Err())
}

func authenticate(r *http.Request) (*apiserver.User, error) {
	if r.Header.Get("Authorization") != "Bearer bench" {
		return nil, errors.New("unknown token")
	}
	return &apiserver.User{Name: "admin", Groups: []string{"system:masters"}}, nil
}
