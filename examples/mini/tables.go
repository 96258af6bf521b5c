package main

import (
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
)

// namespace is that of all tasks.
const namespace = "default"

var (
	podRanges = []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}
	vipRanges = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")}
)

// Task is mini's kind of pod, and the only row of its own.
type Task struct {
	Name   string
	Labels clusterparts.Labels
	CPU    int64      // in millicores
	Node   string     // set by the scheduler
	Addr   netip.Addr // set by that node, once the task listens
	Boot   string     // set with Addr: the start of that node in which the task listens
}

func (t Task) forScheduler() (scheduler.Pod, bool) {
	pod := scheduler.Pod{Namespace: namespace, Name: t.Name, Labels: t.Labels, Node: t.Node}
	pod.Requests = scheduler.Resources{"cpu": t.CPU}
	return pod, true
}

func (t Task) forNetwork() (clusterparts.Pod, bool) {
	pod := clusterparts.Pod{Namespace: namespace, Name: t.Name, Labels: t.Labels, Node: t.Node, Ready: true}
	pod.Addrs = []netip.Addr{t.Addr}
	return pod, t.Addr.IsValid()
}

// Key returns namespace/name.
func (t Task) Key() string { return namespace + "/" + t.Name }

// Validate is called by the table before each write.
func (t Task) Validate() error {
	pod, _ := t.forScheduler()
	return pod.Validate()
}

func (n *node) defineTables() error {
	n.tasks = newTable[Task](n, "/tasks/")
	n.services = newTable[clusterparts.Service](n, "/services/")
	n.policies = newTable[netpolicy.NetworkPolicy](n, "/policies/")
	n.prefixes = newTable[service.Claim](n, "/prefixes/")

	vips, err := glue.NewPool(n.store, "/vips/", service.PoolConfig{
		Prefixes: vipRanges,
		Ports:    [2]uint16{30000, 32767},
	})
	if err != nil {
		return fmt.Errorf("making the pool of virtual IPs: %w", err)
	}
	n.services.Admit = vips.AdmitService

	n.podNetworks, err = glue.NewPool(n.store, "/prefixes/", service.PoolConfig{Prefixes: podRanges, PrefixBits: 24})
	if err != nil {
		return fmt.Errorf("making the pool of pod networks: %w", err)
	}

	return nil
}

func newTable[T any](n *node, prefix string) *table.Table[T] {
	t := table.New[T](n.store, prefix)
	t.Logger = n.log
	t.Local = true
	return t
}
