package container

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// upgradeKeeper precedes all other calls of the keeper.
func (m *linuxMachine) upgradeKeeper() {
	if err := m.keeper.Upgrade(); err != nil {
		m.keeperOutdated.Store(true)
		m.keeperTooOld.Store(errors.Is(m.checkKeeper(), errKeeperTooOld))
		m.cfg.Logger.Warn("the container supervisor is outdated; drain the node to replace it",
			"startsContainers", !m.keeperTooOld.Load(), "error", err)
	}
}

// isKeeperOutdated is false once this program has started a keeper, as after the death of the outdated one.
func (m *linuxMachine) isKeeperOutdated() bool {
	return m.keeperOutdated.Load() && m.keeper.Started() == 0
}

var errKeeperTooOld = fmt.Errorf("the node's container supervisor is of an earlier release; drain the node: %w",
	raftstore.ErrVersion)

// checkKeeper precedes each start, and each call that an outdated keeper may not know. Such a keeper would ignore a
// part of a plan, such as a user namespace. The containers that it runs go on.
func (m *linuxMachine) checkKeeper() error {
	if !m.isKeeperOutdated() {
		return nil
	}

	hasAll, err := m.keeper.Has(keeper.FeatureLayerImage) // the newest
	if err == nil && !hasAll {
		return errKeeperTooOld
	}

	return err
}

// backgroundWork returns the addon's Run.
func (m *linuxMachine) backgroundWork(node *cluster.Node) func(context.Context) error {
	publishDevices := m.devicePublisher(node)

	return func(ctx context.Context) error {
		work, ctx := errgroup.WithContext(ctx)
		work.Go(func() error { return m.reportReplacedVolumes(ctx, node) })
		if m.isKeeperOutdated() {
			work.Go(func() error { return m.replaceKeeperWhenDrained(ctx, node) })
		}
		if publishDevices != nil {
			work.Go(func() error { return publishDevices(ctx) })
		}
		return work.Wait()
	}
}

// replaceKeeperWhenDrained returns only after an error, or when ctx ends.
func (m *linuxMachine) replaceKeeperWhenDrained(ctx context.Context, node *cluster.Node) error {
	if err := node.WaitReady(ctx); err != nil {
		return err
	}

	for m.isKeeperOutdated() && retry.Sleep(ctx, time.Second) {
		if !isCordoned(ctx, node) || !m.hasOnlyResidents(node) {
			continue
		}
		if err := m.replaceKeeper(ctx, node); err != nil {
			return fmt.Errorf("replacing the container supervisor: %w", err)
		}
	}

	<-ctx.Done()
	return ctx.Err()
}

func isCordoned(ctx context.Context, node *cluster.Node) bool {
	row, err := node.Share.Nodes.Get(ctx, node.Name())
	return err == nil && (row.Value.Cordoned || row.Value.Status.Cordoned || row.Value.IsDraining())
}

// isResident is true of the pods that a drain leaves, and that lose no work by a restart.
func isResident(p *workload.Pod) bool {
	isEndless := p.Restart != workload.Never && p.Restart != workload.OnFailure
	return p.Image != "" && (p.Origin.Kind == workload.DaemonSet || p.StayOnNode && isEndless)
}

// hasOnlyResidents also counts the pods of other nodes that share the Runtime.
func (m *linuxMachine) hasOnlyResidents(node *cluster.Node) bool {
	return !slices.ContainsFunc(m.dir.ListUnfinished(), func(run keeper.Unfinished) bool {
		pod := readOwner(m.dir, run.Ref.Pod).pod
		return !isResident(&pod) || pod.Status.Node != node.Name()
	})
}

// replaceKeeper restarts the resident pods, since they would lose their exit codes and terminals with the keeper.
func (m *linuxMachine) replaceKeeper(ctx context.Context, node *cluster.Node) error {
	resume, err := node.Internals().HaltPods(ctx, isResident)
	if err != nil {
		return err
	}
	defer resume()

	if !m.hasOnlyResidents(node) { // it has been uncordoned meanwhile
		return nil
	}
	if err := m.keeper.KillKeeper(); err != nil {
		return err
	}

	m.keeperOutdated.Store(false)
	m.cfg.Logger.Info("the outdated container supervisor is replaced")
	return nil
}
