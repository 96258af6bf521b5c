package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Provider says in which form the cluster has found the provisioner of a [StorageClass], or the driver of a
// [PersistentVolume]. The value changes only when no node has the driver in the present form, and a node has it in the
// other. The value is empty while the cluster has found nothing that contradicts the row.
type Provider string

// The providers.
const (
	// SocketProvider is a CSI driver whose socket package cluster/csi was given. That package calls the driver's
	// Controller service.
	SocketProvider Provider = "Socket"
	// PluginProvider is a CSI driver that has registered itself with a node. The driver's own sidecars call its
	// Controller service.
	PluginProvider Provider = "Plugin"
	// ProgramProvider is Rancher's local-path-provisioner, for which [DirectoryDriver] stands in otherwise. The program
	// counts as installed while there is a ClusterRole whose name has "local-path-provisioner".
	ProgramProvider Provider = "Program"
)

const (
	localPathProvisioner = "rancher.io/local-path"
	clusterRolePrefix    = Prefix + "access/ClusterRole/" // package state's
)

// isLocalPathRole goes by a ClusterRole, since only an operator can make one, and since the program's manifest has the
// role before the class. Any user could start a pod with the program's image.
func isLocalPathRole(storeKey string) bool {
	return strings.Contains(storeKey, "local-path-provisioner")
}

func findLocalPathProviderTx(tx *raftstore.Tx) Provider {
	for kv := range tx.Range(raftstore.Range{Prefix: clusterRolePrefix, KeysOnly: true}) {
		if isLocalPathRole(kv.Key) {
			return ProgramProvider
		}
	}
	return ""
}

// driverCensus knows in which forms the nodes have each CSI driver. The zero value knows no node.
type driverCensus struct {
	mu       sync.Mutex
	isSynced bool
	byNode   map[string][]driverForm
	nodes    map[driverForm]int
}

type driverForm struct {
	driver   string
	provider Provider
}

func listDriverForms(labels clusterparts.Labels) (forms []driverForm) {
	for key, value := range labels {
		driver, isDriver := strings.CutPrefix(key, LabelCSIDriver)
		if isDriver && value == string(PluginProvider) {
			forms = append(forms, driverForm{driver, PluginProvider})
		} else if isDriver {
			forms = append(forms, driverForm{driver, SocketProvider})
		}
	}
	return forms
}

// follow calls changed after each change of a node, until ctx or the watch ends.
func (d *driverCensus) follow(ctx context.Context, nodes clusterparts.Watch[scheduler.Node], changed func()) error {
	for ev, err := range nodes(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Progress {
			d.count(ev)
			changed()
		}
	}

	return clusterparts.ErrWatchEnded
}

func (d *driverCensus) count(ev clusterparts.Event[scheduler.Node]) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.byNode == nil || ev.Op == clusterparts.Reset {
		d.isSynced, d.byNode, d.nodes = false, map[string][]driverForm{}, map[driverForm]int{}
	}
	d.isSynced = d.isSynced || ev.Op == clusterparts.Synced

	for _, form := range d.byNode[ev.Key] {
		d.nodes[form]--
	}
	delete(d.byNode, ev.Key)

	if forms := listDriverForms(ev.Value.Labels); ev.Op == clusterparts.Put && len(forms) > 0 {
		d.byNode[ev.Key] = forms
		for _, form := range forms {
			d.nodes[form]++
		}
	}

	maps.DeleteFunc(d.nodes, func(_ driverForm, nodes int) bool { return nodes == 0 })
}

// judge returns the provider of a row that has current. If nodes have both forms the row keeps its own, so that one
// node cannot take a driver's volumes away from the others.
func (d *driverCensus) judge(driver string, current Provider, isExternalByDefault bool) Provider {
	d.mu.Lock()
	defer d.mu.Unlock()

	hasSocket := d.nodes[driverForm{driver, SocketProvider}] > 0
	hasPlugin := d.nodes[driverForm{driver, PluginProvider}] > 0
	switch {
	case !d.isSynced:
		return current
	case hasPlugin && (!hasSocket || current == PluginProvider):
		return PluginProvider
	case hasSocket && (current != "" || isExternalByDefault):
		return SocketProvider
	}

	return current
}

// watchLocalPathRoles is a source of table.Reconcile.
func (b *binder) watchLocalPathRoles(ctx context.Context, due func(string)) error {
	for ev, err := range b.Store.Watch(ctx, raftstore.Range{Prefix: clusterRolePrefix, KeysOnly: true}) {
		if err != nil {
			return fmt.Errorf("watching the ClusterRoles: %w", err)
		}
		if ev.Op == clusterparts.Synced || isLocalPathRole(ev.Key) {
			due(everyRow)
		}
	}

	return clusterparts.ErrWatchEnded
}

// noteProvidersOfClasses keeps StorageClass.Status true.
func (b *binder) noteProvidersOfClasses(ctx context.Context) (err error) {
	rows := schema.Unchecked[StorageClass](b.Store, classPrefix) // without Admit, which keeps the status
	for _, row := range b.classes.All() {
		c := row.Value
		if c.Provisioner != localPathProvisioner && b.providerOfClass(c) == c.Status.Provider {
			continue
		}

		_, failed := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return ignoreNotFound(rows.UpdateTx(tx, row.Key, func(c *StorageClass) error {
				if c.Provisioner == localPathProvisioner {
					c.Status.Provider = findLocalPathProviderTx(tx)
				} else {
					c.Status.Provider = b.providerOfClass(*c)
				}
				return nil
			}))
		}, b.Fenced())

		err = errors.Join(err, failed)
	}

	return err
}

// providerOfClass believes no node that reports a built-in driver. A worker could otherwise draw all claims of the
// class to itself.
func (b *binder) providerOfClass(c StorageClass) Provider {
	if isBuiltIn(c.Provisioner) {
		return ""
	}
	return b.drivers.judge(c.Provisioner, c.Status.Provider, c.External)
}

func (b *binder) providerOfVolume(v PersistentVolume) Provider {
	if !v.IsCSI() {
		return ""
	}
	return b.drivers.judge(v.Driver, v.Status.Provider, v.Provisioner != "")
}

// isAbandonedPlan reports whether a volume was planned for a driver that has turned out to have its own provisioner.
// Nothing will ever make such a volume.
func (v PersistentVolume) isAbandonedPlan() bool {
	return v.IsCSI() && v.Handle == "" && v.IsExternal() && !v.Status.Requested && len(v.Status.Attachments) == 0
}

// dropPlanTx removes such a volume, so that its claim is offered to the provisioner.
func (b *binder) dropPlanTx(tx *raftstore.Tx, v PersistentVolume) error {
	claim, err := b.Claims.raw.GetTx(tx, v.Status.Claim)
	if err == nil && claim.Value.Status.Volume == v.Name {
		if claim.Value.Status.Deleting {
			return nil // the volume comes up again when it is released
		}

		claim.Value.Status = ClaimStatus{}
		claim.Value.Status = waitingStatusTx(tx, claim.Value)
		err = b.Claims.raw.PutTx(tx, claim.Key, claim.Value)
	}

	return errors.Join(ignoreNotFound(err), b.PersistentVolumes.removeRowTx(tx, v.Name))
}
