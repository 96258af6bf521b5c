package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
)

// This file tests the story's checks: -break damages the cluster from outside just before a step, which must then fail.
// Neither the nodes nor the steps know of it.

// sabotagedLimit is how long a sabotaged step may wait for something that will never happen.
const sabotagedLimit = 6 * time.Second

// sabotaged returns a function that does the damage that st must notice, and then runs st.
func sabotaged(st step) func(*story, context.Context) error {
	return func(s *story, ctx context.Context) (err error) {
		limit := sabotagedLimit
		switch st.name {
		case "gossip":
			s.configure = func(cfg *cluster.Config) {
				if cfg.Name == "n5" {
					cfg.Cluster = "another"
				}
			}
		case "vote":
			err = s.nodes["n3"].Store.Close()
		case "place":
			webSet.Pod.Requests["cpu"] = 100_000
		case "service":
			webService.Selector = clusterparts.Labels{"app": "nothing"}
		case "name":
			err = s.nodes["n3"].DNS.Close()
		case "reach", "restart":
			s.stopWebServers()
		case "deny":
			webClients = nil // selects all pods
		case "failover":
			err = s.stopFollower(ctx) // no majority is left when the leader stops too
		case "rejoin":
			err = os.RemoveAll(filepath.Join(s.dir, s.stopped))
		case "worker":
			err = s.anyNode().Cordon(ctx, "n5") // no node will take the pods of n4
			limit += s.leastFailover()
		case "close":
			if !s.before.listsFiles() {
				go func(done <-chan struct{}) { <-done }(ctx.Done())
			}

			var leaked *os.File
			leaked, err = os.Open(os.DevNull)
			if err == nil {
				defer leaked.Close()
			}
		}

		if err != nil {
			return fmt.Errorf("sabotage: %w", err)
		}

		ctx, cancel := withLimit(ctx, limit)
		defer cancel()

		return st.run(s, ctx)
	}
}

// stopWebServers ends the functions of the web pods, which still count as running.
func (s *story) stopWebServers() {
	for _, m := range s.testbed.machines {
		for _, p := range m.listProcesses() {
			if strings.HasPrefix(p.key, "default/web-") {
				p.cancel()
				<-p.ended
			}
		}
	}
}

func (s *story) stopFollower(ctx context.Context) error {
	if s.anyNode().Store.Stats().Leader == "n3" {
		return s.stopNode(ctx, "n2")
	}
	return s.stopNode(ctx, "n3")
}
