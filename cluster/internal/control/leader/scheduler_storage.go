package leader

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// fillStorage gives the scheduler what it needs to find a node. Pods.Bind has the last word, and chooses the volumes
// again in its transaction, so there is nothing to provide.
func fillStorage(cfg *loop.Config, v *view.View, env *workload.Env) awaitInput {
	if cfg.Claims == nil && cfg.StorageClasses == nil {
		cfg.StorageClasses = clusterparts.Map(env.StorageClasses.Watch,
			func(c workload.StorageClass) (scheduler.StorageClass, bool) {
				return c.ForScheduler(), true
			})
		if cfg.Provide == nil {
			cfg.Provide = func(context.Context, []scheduler.VolumeChoice) error { return nil }
		}
	}

	claims := fillInput(&cfg.Claims, v.Claims, claimForScheduler)
	volumes := fillInputFrom(&cfg.Volumes, clusterparts.Merge(
		rekey(clusterparts.Map(v.Claims.Watch, directoryForScheduler), directoryName),
		rekey(clusterparts.Map(v.Volumes.Watch, volumeForScheduler), volumeName),
	), func(ctx context.Context, rev raftstore.Revision) error {
		return errors.Join(v.Claims.WaitRevision(ctx, rev), v.Volumes.WaitRevision(ctx, rev))
	})

	return func(ctx context.Context, rev raftstore.Revision) error {
		return errors.Join(claims(ctx, rev), volumes(ctx, rev))
	}
}

// directoryName is that of the volume that stands for a claim's directory, or for the storage of a shared claim.
func directoryName(claimKey string) string { return strings.Replace(claimKey, "/", ".", 1) }

// volumeName has no dot, so that it is no directoryName.
func volumeName(name string) string {
	if strings.Contains(name, ".") {
		return fmt.Sprintf("%.100s-%.8x", strings.ReplaceAll(name, ".", "-"), sha256.Sum256([]byte(name)))
	}
	return name
}

func rekey(w clusterparts.Watch[scheduler.Volume], name func(key string) string) clusterparts.Watch[scheduler.Volume] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Volume], error] {
		return func(yield func(clusterparts.Event[scheduler.Volume], error) bool) {
			for ev, err := range w(ctx) {
				ev.Key = name(ev.Key)
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

func claimForScheduler(c workload.Claim) (scheduler.Claim, bool) {
	out := scheduler.Claim{Namespace: c.Namespace, Name: c.Name, Modes: c.Modes.Names()}
	switch s := c.Status; {
	case s.Volume != "":
		out.Volume = volumeName(s.Volume)
	case c.Shared || s.Node != "" || selectedNodeOf(c) != "" || s.Class+s.Message+c.Volume+c.Selector+c.Other == "":
		out.Volume = directoryName(c.Key())
	case s.Message == "" && c.Volume == "":
		out.Class, out.Request = s.Class, c.Size
		if c.Selector != "" {
			out.Selector, _ = clusterparts.ParseSelector(c.Selector) // the claim is valid
		}
	}

	return out, !c.Status.Deleting && c.Status.HeldSince == 0
}

// selectedNodeOf returns the node for which an external provisioner is making a claim's volume, or "".
func selectedNodeOf(c workload.Claim) string {
	if c.Status.Provisioner == "" {
		return ""
	}
	return c.Status.SelectedNode
}

// directoryForScheduler also stands in for a volume that is being made for a node.
func directoryForScheduler(c workload.Claim) (scheduler.Volume, bool) {
	v := scheduler.Volume{Name: directoryName(c.Key()), Claim: c.Key()}
	if selectedNodeOf(c) != "" {
		v.Driver = c.Status.Provisioner
	}

	if node := cmp.Or(c.Status.Node, selectedNodeOf(c)); node != "" {
		v.Nodes = []scheduler.NodeTerm{{Labels: []clusterparts.Requirement{
			{Key: clusterparts.LabelHostname, Operator: clusterparts.OpIn, Values: []string{node}},
		}}}
	}
	return v, c.Status.Volume == ""
}

func volumeForScheduler(v workload.PersistentVolume) (scheduler.Volume, bool) {
	out := v.ForScheduler()
	out.Name = volumeName(v.Name)
	return out, v.Status.Phase == workload.VolumeAvailable || v.Status.Phase == workload.VolumeBound
}

// describeMissingDriver returns "" unless a claim needs a CSI driver that no node has.
func (c schedulerController) describeMissingDriver(
	ctx context.Context, env *workload.Env, claim workload.Claim,
) string {
	var driver string
	if row, bound := c.view.Volumes.Get(claim.Status.Volume); bound {
		driver = row.Value.Driver
	} else if claim.Status.Node == "" && claim.Status.Class != "" {
		class, _ := env.StorageClasses.Get(ctx, claim.Status.Class, raftstore.Local())
		if !class.Value.IsExternal() || class.Value.Status.Provider == workload.PluginProvider {
			driver = class.Value.ForScheduler().Driver
		}
	}

	if !(workload.PersistentVolume{Driver: driver}).IsCSI() {
		return ""
	}

	for _, row := range c.view.Nodes.All() {
		if _, has := row.Value.AllLabels()[workload.LabelCSIDriver+driver]; has {
			return ""
		}
	}

	return "no node has the CSI driver " + driver
}

// describeStrandedVolume returns "" unless a claim's volume is for one node, and that node does not answer.
func (c schedulerController) describeStrandedVolume(claim workload.Claim) string {
	volume, _ := c.view.Volumes.Get(claim.Status.Volume)
	if !volume.Value.IsExclusive() {
		return ""
	}

	for _, a := range volume.Value.Status.Attachments {
		node, exists := c.view.Nodes.Get(a.Node)
		if exists && !node.Value.Status.State.HasLease() && a.InUse && !a.Detaching {
			return fmt.Sprintf("node %s does not answer, and may still write to the volume of the claim %s; "+
				"if the machine is switched off, forget the node or give it the taint %s",
				a.Node, claim.Key(), workload.TaintOutOfService)
		}
	}

	return ""
}

// describeEphemeralFault returns "" if the pod owns the claim of each of its ephemeral volumes.
func (c schedulerController) describeEphemeralFault(p *workload.Pod) string {
	// Whoever creates the claims says why one is refused.
	for _, wanted := range p.EphemeralClaims() {
		_, exists := c.view.Claims.Get(wanted.Key())
		if !exists && cause.OrEarlier(p.Status.Cause, p.Status.Message) == cause.ClaimNotCreated {
			return p.Status.Message
		}
	}

	for _, wanted := range p.EphemeralClaims() {
		switch row, exists := c.view.Claims.Get(wanted.Key()); {
		case !exists:
			return schema.UnboundClaimError(wanted.Key(), "it is being created").Error()
		case !p.OwnsClaim(row.Value):
			return schema.ForeignClaimError(wanted.Key(), row.Value.Owner == wanted.Owner).Error()
		}
	}

	return ""
}
