package glue_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
)

// ledger is the store at one revision.
type ledger struct {
	jobs    map[string]batchJob
	nodes   map[string]scheduler.Node
	minimum map[string]int // by gang

	claimed map[holding]bool
	used    map[holding]bool // by runners and services
}

type holding struct {
	owner, value string
	lease        raftstore.LeaseID
}

func newLedger() *ledger {
	return &ledger{
		jobs: map[string]batchJob{}, nodes: map[string]scheduler.Node{}, minimum: map[string]int{},
		claimed: map[holding]bool{}, used: map[holding]bool{},
	}
}

func decode[T any](kv raftstore.KV) (v T) {
	check(json.Unmarshal(kv.Value, &v))
	return v
}

func (l *ledger) add(kv raftstore.KV) {
	switch table, key, _ := strings.Cut(kv.Key[1:], "/"); table {
	case "jobs":
		l.jobs[key] = decode[batchJob](kv)
	case "nodes":
		l.nodes[key] = decode[scheduler.Node](kv)
	case "gangs":
		gang := decode[scheduler.Gang](kv)
		l.minimum[gang.Name] = gang.Min
	case "claims":
		l.claimed[holding{decode[service.Claim](kv).Owner, key, kv.Lease}] = true
	case "runners":
		l.used[holding{key, string(kv.Value), kv.Lease}] = true
	case "services":
		for _, claim := range service.ServiceClaims(decode[clusterparts.Service](kv)) {
			l.used[holding{key, claim.Key(), kv.Lease}] = true
		}
	}
}

func (l *ledger) count(matches func(batchJob) bool) (jobs int, gpus int64) {
	for _, j := range l.jobs {
		if matches(j) {
			jobs, gpus = jobs+1, gpus+j.GPUs
		}
	}
	return jobs, gpus
}

func (l *ledger) freeOn(node scheduler.Node) int64 {
	_, used := l.count(func(j batchJob) bool { return j.Node == node.Name && !j.Done })
	return node.Allocatable["gpu"] - used
}

func (l *ledger) accepts(name string, j batchJob) bool {
	node, exists := l.nodes[name]
	return exists && !node.Unschedulable && (j.Zone == "" || j.Zone == name) && l.freeOn(node) >= j.GPUs
}

// isWhole counts running and finished members.
func (l *ledger) isWhole(gang string) bool {
	placed, _ := l.count(func(j batchJob) bool { return j.Gang == gang && j.Node != "" })
	return placed >= l.minimum[gang]
}

func (l *ledger) checkCapacity() error {
	for _, node := range l.nodes {
		if l.freeOn(node) < 0 {
			return fmt.Errorf("node %s is overcommitted by %v", node.Name, l.jobs)
		}
	}
	return nil
}

// checkClaims finds leaks, and values with two owners, since a value has one key.
func (l *ledger) checkClaims() error {
	if !maps.Equal(l.claimed, l.used) {
		return fmt.Errorf("the claims are %v, and the owners use %v", l.claimed, l.used)
	}
	return nil
}

// checkDecisions judges the scheduler's writes by the revision before. hasRun has the gangs that were bound earlier.
func (l *ledger) checkDecisions(before *ledger, hasRun map[string]bool) error {
	for name, j := range l.jobs {
		old := before.jobs[name]
		if old.Node == "" && j.Node != "" {
			if !before.accepts(j.Node, j) || j.Gang != "" && !hasRun[j.Gang] && !l.isWhole(j.Gang) {
				return fmt.Errorf("%+v was bound among %v and %v", j, before.nodes, before.jobs)
			}
			hasRun[j.Gang] = true
		}

		_, hasNode := before.nodes[old.Node]
		preemptors, _ := before.count(func(o batchJob) bool { return o.Node == "" && o.Priority > old.Priority })
		if j.Evictions > old.Evictions && (old.Done || hasNode && old.Gang == "" && preemptors == 0) {
			return fmt.Errorf("%+v was evicted among %v and %v", old, before.nodes, before.jobs)
		}
	}
	return nil
}

func (l *ledger) checkSettled() error {
	for _, j := range l.jobs {
		members, _ := l.count(func(o batchJob) bool { return o.Gang == j.Gang })
		_, hasNode := l.nodes[j.Node]
		isHalfAGang := j.Gang != "" && members >= l.minimum[j.Gang] && !l.isWhole(j.Gang)
		if j.isRunning() && (!hasNode || isHalfAGang) {
			return fmt.Errorf("%+v stays bound among %v and %v", j, l.nodes, l.jobs)
		}

		for name := range l.nodes {
			if j.Node == "" && j.Gang == "" && l.accepts(name, j) {
				return fmt.Errorf("%+v waits among %v and %v", j, l.nodes, l.jobs)
			}
		}
	}
	return nil
}
