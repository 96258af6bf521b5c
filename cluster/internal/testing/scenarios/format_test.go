package scenarios

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The directory of a node in format version 1. It was written once, by this test with -freeze, and must not be written
// again.
const frozenNode = "testdata/format1.zip"

var freeze = flag.Bool("freeze", false, "write "+frozenNode+" if it is missing")

func TestFormat1OpensUnchanged(t *testing.T) {
	if _, err := os.Stat(frozenNode); *freeze && err != nil {
		freezeNode(t)
	}

	archive, dir := must(zip.OpenReader(frozenNode))(t), t.TempDir()
	check(t, errors.Join(os.CopyFS(dir, archive), archive.Close()))
	var before map[string]string
	check(t, json.Unmarshal(must(os.ReadFile(filepath.Join(dir, "summary.json")))(t), &before))

	// The node adds this key.
	before["/cluster/reports//cluster/budgets/default/web"] = "exists"

	simulate(t, oneNodeOnDisk(dir), func(s *simulation) {
		time.Sleep(2 * failover)
		after := s.summarizeNode(s.Node("n1"))
		for key, want := range before {
			if after[key] != want {
				t.Errorf("%s is %q; it was %q", key, after[key], want)
			}
		}

		if len(after) != len(before) {
			t.Errorf("now: %v", after)
		}

		for _, r := range s.runs() {
			if !r.Resumed {
				t.Errorf("the record of %s was not found", r.Key())
			}
		}

		must(s.Node("n1").Sets.Rollback(s.ctx, "default/web", 0))(t)
		time.Sleep(failover)
		if pods := must(s.Node("n1").Sets.Pods(s.ctx, "default/web"))(t); pods[0].Image != "1" {
			t.Errorf("rolled back to %q", pods[0].Image)
		}
	})
}

func oneNodeOnDisk(dir string) cluster.LocalConfig {
	run := func(ctx context.Context, r cluster.Running) error {
		if r.Origin.Kind == workload.Job {
			return nil
		}
		return servePodName(ctx, r)
	}

	return cluster.LocalConfig{
		Nodes: 1,
		Dir:   dir,
		Node:  cluster.Config{Run: run, Tune: func(p *cluster.Parts) { p.Store.FS = nil }},
	}
}

// summarizeNode returns what must survive: the keys, what the rows mean, and the pods that run.
func (s *simulation) summarizeNode(n *cluster.Node) map[string]string {
	summary := map[string]string{}
	for kv, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: workload.Prefix}) {
		check(s.t, err)
		if !strings.Contains(kv.Key, "/leader") {
			summary[kv.Key] = "exists"
		}
	}

	for row, err := range workload.Statuses(n.Store).All(s.ctx) {
		check(s.t, err)
		v := row.Value
		summary["status of "+row.Key] = fmt.Sprint(v.State, v.Replicas, v.Updated, v.Succeeded, len(v.Templates))
	}

	for _, r := range s.runs() {
		summary["run of "+r.Key()] = fmt.Sprint(r.Status.Placement, r.Status.Addrs, r.Status.Restarts, r.Image,
			len(r.Volumes))
	}

	node := must(n.Nodes.Get(s.ctx, "n1"))(s.t).Value
	summary["node"] = fmt.Sprint(node.Labels, node.Status.State, node.Status.Prefixes)
	summary["service"] = fmt.Sprint(must(n.Services.Get(s.ctx, "default/web"))(s.t).Value.VIPs)
	summary["budget"] = fmt.Sprint(must(n.Budgets.Get(s.ctx, "default/web"))(s.t).Value.MinAvailable)
	return summary
}

func freezeNode(t *testing.T) {
	dir := t.TempDir()
	simulate(t, oneNodeOnDisk(dir), func(s *simulation) {
		n := s.Node("n1")
		s.rollOut(n, "default/web", webSet(2, "1"))
		s.rollOut(n, "default/web", webSet(2, "2"))
		s.rollOut(n, "default/db", workload.Set{
			Kind:                workload.StatefulSet,
			Replicas:            1,
			Claims:              []workload.Claim{{Name: "data"}},
			DeleteClaimsWithSet: true,
		})

		s.rollOut(n, "default/daemon", workload.Set{Kind: workload.DaemonSet})
		s.rollOut(n, "default/job", workload.Set{Kind: workload.Job, Completions: 2, Indexed: true})
		s.rollOut(n, "default/cron", workload.Set{Kind: workload.CronJob, Schedule: "0 3 * * *"})
		must(n.Services.Put(s.ctx, "default/web", webService()))(t)
		must(n.Nodes.Put(s.ctx, "n1", cluster.NodeInfo{Labels: map[string]string{"rack": "7"}}))(t)
		_, _, err := n.Apply(s.ctx, []byte(`
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: api}, spec: {selector: {matchLabels: {app: api}},
  template: {metadata: {labels: {app: api}}, spec: {containers: [{name: api, image: api}]}}}}`))

		check(t, err)
		time.Sleep(time.Second)
		check(t, os.WriteFile(filepath.Join(dir, "summary.json"),
			must(json.MarshalIndent(s.summarizeNode(n), "", "\t"))(t), 0o600))
		check(t, n.Close())
		file := must(os.Create(frozenNode))(t)
		archive := zip.NewWriter(file)
		check(t, errors.Join(archive.AddFS(os.DirFS(dir)), archive.Close(), file.Close()))
	})
}
