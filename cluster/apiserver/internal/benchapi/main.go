// Benchapi is our side of the area apiserver of bench: a server with its store on the disk. It runs in a network
// namespace of its own.
//
//	benchapi DIR api|pods|api+pods
//
// With "api" it serves on 127.0.0.1:6443, for the token "bench". With "pods" it places and runs pods, which only wait,
// and each request to 127.0.0.1:6444 rolls out a new template and waits for it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
)

const replicas = 2000

func main() {
	cfg := cluster.Config{
		Name:       "box",
		Dir:        os.Args[1] + "/node",
		Listen:     "127.0.0.1:7000",
		PodNetwork: cluster.PodNetwork{Mode: cluster.Loopback, NodeBits: 13},
	}

	if strings.Contains(os.Args[2], "pods") {
		cfg.Run = func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
		cfg.Probe = func(context.Context, cluster.Running) error { return nil }
	} else {
		cfg.Tune = func(p *cluster.Parts) { p.Scheduler = nil } // the peer has none either
	}

	node, err := cluster.Open(cfg)
	if err == nil && strings.Contains(os.Args[2], "api") {
		_, err = apiserver.Open(apiserver.Config{Node: node, Listen: "127.0.0.1:6443", Authenticate: authenticate})
	}
	if err != nil {
		log.Fatal(err)
	}

	log.Fatal(http.ListenAndServe("127.0.0.1:6444", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if err := rollOut(r.Context(), node); err != nil {
			log.Fatal(err)
		}
	})))
}

func authenticate(r *http.Request) (*apiserver.User, error) {
	if r.Header.Get("Authorization") != "Bearer bench" {
		return nil, errors.New("unknown token")
	}
	return &apiserver.User{Name: "admin", Groups: []string{"system:masters"}}, nil
}

func rollOut(ctx context.Context, node *cluster.Node) error {
	_, _, err := node.Apply(ctx, fmt.Appendf(nil, `---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: %d, selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: "web:%d", ports: [{name: http, containerPort: 8080}]}]}}}}`, replicas, time.Now().UnixNano()))
	if err == nil {
		_, err = node.Manifests.Wait(ctx, "Deployment/default/web")
	}
	return err
}
