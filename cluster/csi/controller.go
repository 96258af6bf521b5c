package csi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// controller makes a driver's Controller service do what the rows of its volumes ask for, with one call at a time for
// each.
type controller struct {
	*addon
	home    string // the node that the driver runs on
	plugin  *plugin
	volumes *table.Cache[workload.PersistentVolume]
	conn    connection
	client  spec.ControllerClient
	can     map[spec.ControllerServiceCapability_RPC_Type]bool
	fence   []raftstore.WriteOption

	rejoining *schema.Rejoining

	hasService, hasTopology, growsOffline bool
}

// control runs until the driver stops answering, so that another node takes over.
func (a *addon) control(ctx context.Context, d Driver, volumes *table.Cache[workload.PersistentVolume]) error {
	c := &controller{
		addon:     a,
		home:      a.node.Name(),
		rejoining: new(schema.Rejoining),
		volumes:   volumes,
		conn:      a.connect(cmp.Or(d.ControllerSocket, d.Socket)),
	}

	for wait := (retry.Backoff{First: 50 * time.Millisecond, Max: a.lease}); ; {
		name, err := askName(ctx, c.conn)
		if err != nil && d.ControllerSocket != "" { // of the other socket, register warns
			return err
		}

		c.plugin, _ = a.findPlugin(name)
		if c.plugin != nil && !c.plugin.isRegistered {
			break
		}
		if !retry.Sleep(ctx, wait.Next()) {
			return ctx.Err()
		}
	}

	if err := c.inspect(ctx); err != nil {
		if c.hasService && status.Code(err) == codes.Unimplemented {
			// A driver reports the services of all its instances, and this one only serves its node.
			<-ctx.Done()
		}
		return err
	}

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.probeUntilFailure(ctx, c.conn) })
	g.Go(func() error {
		if d.PerNode {
			return c.reconcileAll(ctx, nil)
		}
		return a.node.Store.Lead(ctx, workload.Prefix+"csi/"+c.plugin.name, nil, c.reconcileAll,
			raftstore.HoldTTL(a.lease))
	})

	return g.Wait()
}

func (c *controller) inspect(ctx context.Context) error {
	own, err := spec.NewIdentityClient(c.conn).GetPluginCapabilities(ctx, &spec.GetPluginCapabilitiesRequest{})
	for _, ability := range own.GetCapabilities() {
		c.hasService = c.hasService ||
			ability.GetService().GetType() == spec.PluginCapability_Service_CONTROLLER_SERVICE
		c.hasTopology = c.hasTopology ||
			ability.GetService().GetType() == spec.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS
		c.growsOffline = c.growsOffline ||
			ability.GetVolumeExpansion().GetType() == spec.PluginCapability_VolumeExpansion_OFFLINE
	}

	c.client, c.can = spec.NewControllerClient(c.conn), map[spec.ControllerServiceCapability_RPC_Type]bool{}
	if err != nil || !c.hasService {
		return err
	}

	abilities, err := c.client.ControllerGetCapabilities(ctx, &spec.ControllerGetCapabilitiesRequest{})
	for _, ability := range abilities.GetCapabilities() {
		c.can[ability.GetRpc().GetType()] = true
	}

	return err
}

func (c *controller) reconcileAll(ctx context.Context, held *raftstore.Held) error {
	if held != nil {
		c.fence = []raftstore.WriteOption{raftstore.If(held.Fence())}
	}

	return table.Reconcile(ctx, c.volumes, c.reconcile, table.ReconcileConfig{
		Held:       held,
		Workers:    16,
		Rate:       200,
		MaxBackoff: 30 * time.Second,
		Logger:     c.log,
	})
}

func (c *controller) isOwn(v workload.PersistentVolume) bool {
	return v.Driver == c.plugin.name && !v.IsExternal() &&
		(!c.plugin.PerNode || v.Node == c.home || v.Node == "" && (v.Handle == "" || len(v.Nodes) > 0))
}

func (c *controller) reconcile(ctx context.Context, name string) (time.Duration, error) {
	row, _ := c.volumes.Get(name)
	if !c.isOwn(row.Value) || c.nextCall(row.Value) == nil {
		return 0, nil
	}

	if node, err := c.rejoining.AwaitedNode(ctx, c.node.Store); err != nil {
		return 0, err
	} else if node != "" {
		why := fmt.Errorf("it waits for node %s, which may have used it since the backup: start that node, or forget it",
			node)
		return time.Second, c.reportFailure(ctx, name, why, c.fence...)
	}

	row, err := c.node.PersistentVolumes.Get(ctx, name) // the cache may lack the outcome of the last call
	v := row.Value

	call := c.nextCall(v)
	if err != nil || !c.isOwn(v) || call == nil {
		return 0, ignoreNoRow(err)
	}

	if c.plugin.PerNode && v.Node == "" {
		if adopted, err := c.adopt(ctx, v); err != nil || !adopted {
			return c.lease, err // the node's labels may be yet to come
		}
		return 0, nil
	}

	if err = call(ctx, v); err != nil && ctx.Err() == nil {
		err = errors.Join(err, c.reportFailure(ctx, name, err, c.fence...))
	}

	return 0, err
}

// nextCall returns nil if there is nothing to do.
func (c *controller) nextCall(v workload.PersistentVolume) func(context.Context, workload.PersistentVolume) error {
	s := v.Status
	mustGrow := v.Size > max(s.Size, s.DeviceSize)
	switch {
	case slices.ContainsFunc(s.Attachments, isDetaching):
		return c.detach
	case v.Handle == "":
		return c.create
	case s.Phase == workload.VolumeDeleting && len(s.Attachments) == 0:
		return c.delete
	case mustGrow && c.growsOffline && s.Message == "" && !slices.ContainsFunc(s.Attachments, isAttached):
		// Its last chance for a while.
		return c.expand
	case s.Phase == workload.VolumeBound && slices.ContainsFunc(s.Attachments, isAskedFor):
		return c.attach
	case mustGrow:
		return c.expand
	case s.Message != "" && s.DeviceSize <= s.Size: // what has failed is no longer wanted
		return func(ctx context.Context, v workload.PersistentVolume) error {
			return c.store(ctx, v, func(*workload.PersistentVolume) {})
		}
	}

	return nil
}

func isDetaching(a workload.VolumeAttachment) bool { return a.Detaching }
func isAttached(a workload.VolumeAttachment) bool  { return a.Attached }
func isAskedFor(a workload.VolumeAttachment) bool  { return a.NodeID != "" && !a.Attached }

// store notes that a call has succeeded.
func (c *controller) store(
	ctx context.Context, v workload.PersistentVolume, change func(*workload.PersistentVolume),
) error {
	_, err := c.node.PersistentVolumes.Report(ctx, v.Name, func(v *workload.PersistentVolume) error {
		v.Status.Message = ""
		change(v)
		if c.home == c.node.Name() {
			return nil
		}
		if text, _ := json.Marshal(v.Status); len(text) > 64<<10 { // a worker's answer is input
			return errors.New("the driver's answer is too large")
		}
		return v.Validate()
	}, c.fence...)

	return ignoreNoRow(err)
}

// reportFailure replaces an earlier message only now and then. Each change of the row repeats the call at once, and a
// driver's errors may all differ.
func (a *addon) reportFailure(ctx context.Context, name string, failure error, opts ...raftstore.WriteOption) error {
	a.mu.Lock()
	mayReplace := time.Since(a.reported) >= time.Second
	if mayReplace {
		a.reported = time.Now()
	}
	a.mu.Unlock()

	_, err := a.node.PersistentVolumes.Report(ctx, name, func(v *workload.PersistentVolume) error {
		if mayReplace || v.Status.Message == "" {
			v.Status.Message = fmt.Sprintf("%.300s", cause.Describe(failure))
		}
		return nil
	}, opts...)

	return ignoreNoRow(err)
}

func ignoreNoRow(err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

func (c *controller) capability(v workload.PersistentVolume) *spec.VolumeCapability {
	return capabilityOf(v, c.can[spec.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER])
}

func (c *controller) attach(ctx context.Context, v workload.PersistentVolume) error {
	wanted := v.Status.Attachments[slices.IndexFunc(v.Status.Attachments, isAskedFor)]
	for _, other := range v.Status.Attachments { // only a restore leaves two
		if v.IsExclusive() && other.Node != wanted.Node && other.NodeID != "" {
			return fmt.Errorf("it waits until only one of the nodes %s and %s has it", wanted.Node, other.Node)
		}
	}

	var reply *spec.ControllerPublishVolumeResponse
	if c.can[spec.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME] {
		secrets, err := c.readSecret(ctx, v, "controller-publish")
		if err != nil {
			return err
		}

		reply, err = c.client.ControllerPublishVolume(ctx, &spec.ControllerPublishVolumeRequest{
			VolumeId:         v.Handle,
			NodeId:           wanted.NodeID,
			VolumeCapability: c.capability(v),
			VolumeContext:    v.Attributes,
			Secrets:          secrets,
			Readonly:         isReadOnly(v) && c.can[spec.ControllerServiceCapability_RPC_PUBLISH_READONLY],
		})
		if err != nil {
			return err
		}
	}

	return c.store(ctx, v, func(v *workload.PersistentVolume) {
		if a := v.Status.Attachment(wanted.Node); a != nil && a.Since == wanted.Since {
			a.Attached, a.Revocable, a.Context = true, reply != nil, reply.GetPublishContext()
		}
	})
}

// detach also follows a call of attach that seems to have failed. NotFound is no success here: the driver says so when
// it cannot regard the volume as detached.
func (c *controller) detach(ctx context.Context, v workload.PersistentVolume) error {
	ending := v.Status.Attachments[slices.IndexFunc(v.Status.Attachments, isDetaching)]
	if c.can[spec.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME] && v.Handle != "" && ending.NodeID != "" {
		secrets, err := c.readSecret(ctx, v, "controller-publish")
		if err == nil {
			_, err = c.client.ControllerUnpublishVolume(ctx, &spec.ControllerUnpublishVolumeRequest{
				VolumeId: v.Handle,
				NodeId:   ending.NodeID,
				Secrets:  secrets,
			})
		}

		if err != nil {
			return err
		}
	}

	return c.store(ctx, v, func(v *workload.PersistentVolume) {
		v.Status.Attachments = slices.DeleteFunc(v.Status.Attachments, func(a workload.VolumeAttachment) bool {
			return a.Node == ending.Node && a.Since == ending.Since
		})
	})
}

func (c *controller) expand(ctx context.Context, v workload.PersistentVolume) error {
	size, needsNode := v.Size, c.plugin.can[spec.NodeServiceCapability_RPC_EXPAND_VOLUME]
	switch byController := c.can[spec.ControllerServiceCapability_RPC_EXPAND_VOLUME]; {
	case !byController && !needsNode:
		return errors.New("its driver cannot grow it")
	case byController && c.growsOffline && slices.ContainsFunc(v.Status.Attachments, isAttached):
		return errors.New("it grows when no pod has it attached")
	case byController:
		secrets, err := c.readSecret(ctx, v, "controller-expand")
		if err != nil {
			return err
		}

		reply, err := c.client.ControllerExpandVolume(ctx, &spec.ControllerExpandVolumeRequest{
			VolumeId:         v.Handle,
			CapacityRange:    &spec.CapacityRange{RequiredBytes: size},
			VolumeCapability: c.capability(v),
			Secrets:          secrets,
		})
		if err != nil {
			return err
		}

		size, needsNode = max(size, reply.GetCapacityBytes()), needsNode && reply.GetNodeExpansionRequired()
	}

	return c.store(ctx, v, func(v *workload.PersistentVolume) {
		v.Status.DeviceSize = size
		if !needsNode {
			v.Status.Size, v.Status.DeviceSize = size, 0
		}
	})
}

func (c *controller) delete(ctx context.Context, v workload.PersistentVolume) error {
	if !c.can[spec.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME] {
		return errors.New("its driver deletes no volumes")
	}

	secrets, err := c.readSecret(ctx, v, "provisioner")
	if err == nil {
		_, err = c.client.DeleteVolume(ctx, &spec.DeleteVolumeRequest{VolumeId: v.Handle, Secrets: secrets})
	}
	if ignoreMissing(err) == nil {
		_, err = c.node.PersistentVolumes.Release(ctx, v.Name, c.fence...)
	}

	return err
}
