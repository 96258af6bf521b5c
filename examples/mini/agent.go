package main

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

// recheckEvery is how soon the agent notices that a task's process has ended.
const recheckEvery = 2 * time.Second

// agent starts the tasks that are bound to its node, and stops the others. It handles one task at a time.
type agent struct {
	*node
	cache    *table.Cache[Task]
	firewall *netpolicy.Enforcer
	gateway  netip.Addr
	addrs    *service.Pool
}

func (n *node) runAgent(ctx context.Context, prefix netip.Prefix, firewall *netpolicy.Enforcer) (err error) {
	a := &agent{node: n, firewall: firewall, gateway: prefix.Addr()}
	if err := addGateway(a.gateway); err != nil {
		return err
	}

	a.addrs, err = service.NewPool(service.PoolConfig{Prefixes: []netip.Prefix{prefix}})
	if err != nil {
		return fmt.Errorf("making the pool of the tasks' addresses: %w", err)
	}

	a.cache, err = table.OpenCache(ctx, n.tasks)
	if err != nil {
		return fmt.Errorf("loading the tasks: %w", err)
	}
	defer a.cache.Close()

	// After a restart, each task gets the address that the other nodes know.
	for _, row := range a.cache.All() {
		_ = a.addrs.TakeAddr(row.Key, row.Value.Addr) // the pool refuses those of other nodes
	}

	return table.Reconcile(ctx, a.cache, a.reconcile, table.ReconcileConfig{Logger: n.log})
}

func (a *agent) reconcile(ctx context.Context, key string) (again time.Duration, err error) {
	row, exists := a.cache.Get(key)
	if !exists || row.Value.Node != a.name {
		return 0, a.stop(ctx, key)
	}

	task := row.Value
	task.Addr, err = a.addrs.Take(key)
	if err != nil {
		return 0, err
	}

	if p := a.processes[key]; p == nil || p.hasEnded() {
		if err := a.start(ctx, task); err != nil {
			return 0, fmt.Errorf("starting %s: %w", key, err)
		}
	}

	task.Boot = a.members.Self().Boot
	if row.Value.Addr == task.Addr && row.Value.Boot == task.Boot {
		return recheckEvery, nil
	}
	return recheckEvery, a.publishAddr(ctx, task)
}

// start connects a task only once its rules are in force.
func (a *agent) start(ctx context.Context, task Task) error {
	pod, _ := task.forNetwork()
	if err := a.firewall.Add(ctx, pod); err != nil {
		return err
	}

	p, err := startProcess(taskSpec{Name: task.Name, Addr: task.Addr, Gateway: a.gateway, NameServer: a.nameServer()})
	if err != nil {
		return err
	}

	a.processes[task.Key()] = p
	return nil
}

func (a *agent) publishAddr(ctx context.Context, task Task) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	_, err := a.tasks.Update(ctx, task.Key(), func(stored *Task) error {
		if stored.Node == a.name { // it may have been evicted meanwhile
			stored.Addr, stored.Boot = task.Addr, task.Boot
		}
		return nil
	})
	return err
}

func (a *agent) stop(ctx context.Context, key string) error {
	if p := a.processes[key]; p != nil {
		p.kill()
		delete(a.processes, key)
	}

	a.addrs.Free(key)
	return a.firewall.Forget(ctx, key)
}

func (n *node) killTasks() {
	for _, p := range n.processes {
		p.kill()
	}
}
