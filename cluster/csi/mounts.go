package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/raftstore"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
)

// volumeDir is what a node has of a volume. Each part is made before the driver is called and removed after, so
// whatever is there may be mounted. Its volume.Record has all that unmounting needs, since the row may be gone by then.
// Without one nothing is mounted: it precedes all mounts, and what loses it ends them too.
type volumeDir string

func (d volumeDir) ownStage() string { return filepath.Join(string(d), "stage") }
func (d volumeDir) stage() string    { return pointOf(d.ownStage()) }
func (d volumeDir) user(pod string) string {
	return filepath.Join(string(d), "pods", poddir.Name(pod))
}
func (d volumeDir) ownTarget(pod string) string { return filepath.Join(d.user(pod), "mount") }
func (d volumeDir) target(pod string) string    { return pointOf(d.ownTarget(pod)) }

// elsewhere ends the name of a file that stands in for a mount point, and has its path in Config.KubeletDir.
const elsewhere = ".path"

func readPoint(own string) (string, error) {
	path, err := os.ReadFile(own + elsewhere)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a driver that is configured by its socket has none
		return own, fmt.Errorf("reading the path of its mount: %w", err)
	}
	return cmp.Or(string(path), own), nil
}

// pointOf is not for unmounting. A driver reports success for a path that is not mounted, and the volume would then go
// to another node while this one has it mounted.
func pointOf(own string) string {
	point, _ := readPoint(own) // the driver or the runner then fails for lack of that path
	return point
}

// removePoint fails if a driver has left its mount, or files.
func removePoint(own, point string) error {
	if point != own {
		return removeMountPoint(point)
	}
	return removeEmpty(own)
}

// bootFile has the machine's boot id once the pod's volume is published.
func (d volumeDir) bootFile(pod string) string { return filepath.Join(d.user(pod), "boot") }

// groupFile exists if the driver was given the pod's group.
func (d volumeDir) groupFile(pod string) string { return filepath.Join(d.user(pod), "group") }

func (d volumeDir) listUsers() []string { return listNames(filepath.Join(string(d), "pods")) }

func listNames(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // there may be none
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// withVolume calls f while nothing else on this node works on the volume.
func (a *addon) withVolume(ctx context.Context, name string, f func(volumeDir) error) error {
	return a.locks.With(ctx, name, func() error { return f(volumeDir(filepath.Join(a.dir, name))) })
}

func (a *addon) prepare(ctx context.Context, r *runner.Running) error {
	if len(r.Claims) == 0 && !slices.ContainsFunc(r.Pod.Volumes, isInline) {
		return nil
	}

	pod := new(r.Pod)
	for _, name := range r.Claims {
		claim, err := a.node.Share.Claims.Get(ctx, r.Namespace+"/"+name, raftstore.Local())
		if claim.Value.Status.Volume == "" {
			if ignoreNoRow(err) != nil {
				return fmt.Errorf("reading the claim %s: %w", name, err)
			}
			continue
		}

		row, err := a.node.Share.PersistentVolumes.Get(ctx, claim.Value.Status.Volume, raftstore.Local())
		if err == nil && row.Value.IsCSI() {
			err = a.prepareClaim(ctx, r, consumer{pod: pod}, name, row.Value)
		}

		if err != nil {
			return fmt.Errorf("volume %s: %w", claim.Value.Status.Volume, err)
		}
	}

	for _, v := range pod.Volumes {
		if !isInline(v) {
			continue
		}
		if err := a.prepareInline(ctx, r, pod, v); err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
	}

	return nil
}

func isInline(v workload.Volume) bool { return v.CSI != nil }

func (a *addon) prepareClaim(
	ctx context.Context, r *runner.Running, c consumer, claim string, v workload.PersistentVolume,
) (err error) {
	if v.IsExternal() {
		c.rules, err = a.readRules(ctx, v.Driver)
		if err != nil {
			return err
		}
	}

	return a.withVolume(ctx, v.Name, func(d volumeDir) error {
		if err := a.mount(ctx, d, v, c); err != nil {
			return err
		}

		c.hasGroup = exists(d.groupFile(r.Key()))
		c.giveVolume(r, v, claim, d.target(r.Key()))
		a.noteRepublish(c, claim, func(ctx context.Context) error {
			return a.withVolume(ctx, v.Name, func(d volumeDir) error { return a.republish(ctx, d, c) })
		})
		return nil
	})
}

func (a *addon) republish(ctx context.Context, d volumeDir, c consumer) error {
	if !exists(d.bootFile(c.pod.Key())) {
		return nil
	}

	record, err := volume.ReadRecord(string(d))
	if err != nil {
		return fmt.Errorf("reading the record of its mount: %w", err)
	}

	p, err := a.findPlugin(record.Volume.Driver)
	if err != nil {
		return err
	}

	return a.publishStaged(ctx, p, d, record.Volume, c)
}

func isUsable(a *workload.VolumeAttachment) bool {
	return a != nil && a.InUse && a.Attached && !a.Detaching
}

func (a *addon) mount(ctx context.Context, d volumeDir, v workload.PersistentVolume, c consumer) error {
	pod := c.pod.Key()
	before, err := volume.ReadRecord(string(d))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reading the record of its mount: %w", err)
	}

	wasMounted := err == nil
	boot, _ := os.ReadFile(d.bootFile(pod))

	// A pod that restarts, or has outlived the node's program, needs neither the driver nor a majority.
	if at := v.Status.Attachment(a.node.Name()); isUsable(at) && at.Since == before.Attachment().Since &&
		len(boot) > 0 && string(boot) == bootid.Read() {
		return nil
	}

	p, err := a.awaitDriverOf(ctx, v, c)
	if err != nil {
		return err
	}

	// No other node can have been given a volume of this machine's own, so a worker mounts it after a reboot without
	// its servers.
	if at := v.Status.Attachment(a.node.Name()); !p.PerNode || !wasMounted || !isUsable(at) ||
		at.Since != before.Attachment().Since {
		v, err = a.awaitAttachment(ctx, p, v.Name)
		if err != nil {
			return cause.Errorf(cause.AttachFailed, "%w", err)
		}
	}

	at := v.Status.Attachment(a.node.Name())
	if wasMounted && before.Attachment().Since != at.Since { // it was taken from this node meanwhile
		if err := a.unmount(ctx, d, pod); err != nil {
			return err
		}
		if exists(string(d)) {
			return errors.New("pods that are yet to stop have it mounted from an earlier attachment")
		}
	}

	self, err := a.node.Share.Nodes.Get(ctx, a.node.Name(), raftstore.Local())
	if err != nil {
		return fmt.Errorf("reading the node's row: %w", err)
	}

	if err := access.MakeClosed(a.dir); err != nil {
		return fmt.Errorf("making the directory of volumes: %w", err)
	}

	record := volume.Record{Cluster: self.Value.Status.Cluster, Boot: bootid.Read(), Volume: v}
	record.Volume.Status.Attachments = []workload.VolumeAttachment{*at}
	if err := errors.Join(os.MkdirAll(d.user(pod), 0o755), volume.WriteRecord(string(d), record)); err != nil {
		return fmt.Errorf("recording its mount: %w", err)
	}

	if p.isRegistered {
		if err := a.placeMounts(p, d, v, c); err != nil {
			return err
		}
	}
	if err := a.stageAndPublish(ctx, p, d, v, c); err != nil {
		return err
	}

	if c.delegatesGroup(p) {
		if err := os.WriteFile(d.groupFile(pod), nil, 0o600); err != nil {
			return fmt.Errorf("recording that its driver has the pod's group: %w", err)
		}
	}
	if err := os.WriteFile(d.bootFile(pod), []byte(bootid.Read()), 0o600); err != nil {
		return fmt.Errorf("recording that it is mounted: %w", err)
	}

	return nil
}

// awaitDriverOf returns the driver only in the form whose controller attaches the volume.
func (a *addon) awaitDriverOf(ctx context.Context, v workload.PersistentVolume, c consumer) (*plugin, error) {
	if c.rules.OnlyInline {
		return nil, &runner.PodError{Err: fmt.Errorf("the CSIDriver %s lacks the lifecycle mode Persistent", v.Driver)}
	}
	if v.IsExternal() {
		return a.awaitRegistration(ctx, c, v.Driver)
	}

	p, err := a.awaitPlugin(ctx, v.Driver, a.lease)
	if err == nil && p.isRegistered {
		return nil, fmt.Errorf("it needs the driver %s by its socket, as other nodes have it", v.Driver)
	}

	return p, err
}

// awaitPlugin gives a driver that starts with its node a moment.
func (a *addon) awaitPlugin(ctx context.Context, name string, patience time.Duration) (*plugin, error) {
	for deadline := time.Now().Add(patience); ; {
		p, err := a.findPlugin(name)
		if err == nil || time.Now().After(deadline) || !retry.Sleep(ctx, 50*time.Millisecond) {
			return p, err
		}
	}
}

// awaitAttachment returns the volume once this node may mount it. It gives up when the controller reports a failure, so
// that the pod's status has that.
func (a *addon) awaitAttachment(ctx context.Context, p *plugin, name string) (workload.PersistentVolume, error) {
	patience := time.Now().Add(time.Second) // a message may be left from earlier
	deadline := time.Now().Add(a.Timeout)
	for wait := (retry.Backoff{First: 5 * time.Millisecond, Max: 250 * time.Millisecond}); ; {
		row, err := a.node.PersistentVolumes.Get(ctx, name) // the node's copy may lack that it has given the volume up
		v := row.Value
		switch at := v.Status.Attachment(a.node.Name()); {
		case err != nil || isUsable(at):
			return v, err
		case at == nil || !at.InUse && !at.Detaching:
			if _, err := a.node.PersistentVolumes.Attach(ctx, name, a.node.Name(), p.nodeID); err != nil {
				return v, err
			}
		case v.Status.Message != "" && time.Now().After(patience):
			return v, errors.New(v.Status.Message)
		case p.isRegistered && time.Now().After(deadline):
			return v, fmt.Errorf("the attacher of the driver %s has not attached it in %v", p.name, a.Timeout)
		}

		if !retry.Sleep(ctx, wait.Next()) {
			return v, ctx.Err()
		}
	}
}

func (p *plugin) stagingPath(d volumeDir) string {
	if p.can[spec.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME] {
		return d.stage()
	}
	return ""
}

func (a *addon) stageAndPublish(
	ctx context.Context, p *plugin, d volumeDir, v workload.PersistentVolume, c consumer,
) error {
	published, stage := v.Status.Attachment(a.node.Name()).Context, p.stagingPath(d)
	if stage != "" {
		secrets, err := a.readSecret(ctx, v, "node-stage")
		if err != nil {
			return err
		}
		if err := os.MkdirAll(stage, 0o750); err != nil {
			return fmt.Errorf("making its staging directory: %w", err)
		}

		_, err = p.node.NodeStageVolume(ctx, &spec.NodeStageVolumeRequest{
			VolumeId: v.Handle, PublishContext: published, StagingTargetPath: stage,
			VolumeCapability: c.capability(p, v), VolumeContext: v.Attributes, Secrets: secrets,
		})
		if err != nil {
			return err
		}
	}

	return a.publishStaged(ctx, p, d, v, c)
}

func (a *addon) publishStaged(
	ctx context.Context, p *plugin, d volumeDir, v workload.PersistentVolume, c consumer,
) error {
	return a.publish(ctx, p, v, c, &spec.NodePublishVolumeRequest{
		PublishContext:    v.Status.Attachment(a.node.Name()).Context,
		StagingTargetPath: p.stagingPath(d),
		TargetPath:        d.target(c.pod.Key()),
	})
}

func (a *addon) describeMount(v workload.PersistentVolume, lifecycle string) volumeData {
	return volumeData{Name: v.Name, Driver: v.Driver, Handle: v.Handle, Node: a.node.Name(), Lifecycle: lifecycle}
}

// placeMounts moves the mount points of a registered driver to where the driver's pod sees them.
func (a *addon) placeMounts(p *plugin, d volumeDir, v workload.PersistentVolume, c consumer) error {
	points := map[string]string{d.ownTarget(c.pod.Key()): a.kubelet.target(c.pod, v.Name)}
	if p.stagingPath(d) != "" {
		points[d.ownStage()] = a.kubelet.stage(v)
	}

	for own, point := range points {
		if exists(own) { // it was mounted while the driver was configured by its socket
			continue
		}

		if pointOf(own) == own {
			if err := atomicfile.Write(own+elsewhere, []byte(point)); err != nil {
				return fmt.Errorf("recording the path of its mount: %w", err)
			}
		}
		if err := makeParent(pointOf(own), a.describeMount(v, "Persistent")); err != nil {
			return err
		}
	}

	return nil
}

// undo goes by the disk and writes nothing to the store, so a pod stops without a majority.
func (a *addon) undo(ctx context.Context, p workload.Pod) (err error) {
	a.forgetPod(p.Key())
	err = a.undoInline(ctx, p.Key())
	if len(p.Claims) == 0 {
		return err
	}

	for _, name := range listNames(a.dir) {
		if exists(volumeDir(filepath.Join(a.dir, name)).user(p.Key())) {
			failure := a.withVolume(ctx, name, func(d volumeDir) error { return a.unmount(ctx, d, p.Key()) })
			if failure != nil {
				err = errors.Join(err, fmt.Errorf("unmounting volume %s: %w", name, failure))
			}
			a.noteUnmount()
		}
	}

	return err
}

// unmount takes the volume from one pod, and from the node if that was the last. The pod's directory goes last, so that
// its next Undo repeats what has failed.
func (a *addon) unmount(ctx context.Context, d volumeDir, pod string) error {
	target, err := readPoint(d.ownTarget(pod))
	if err != nil {
		return err
	}

	stage, err := readPoint(d.ownStage())
	if err != nil {
		return err
	}

	users := d.listUsers()
	isLast := len(users) == 0 || len(users) == 1 && users[0] == poddir.Name(pod)
	if r, err := volume.ReadRecord(string(d)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reading the record of its mount: %w", err)
	} else if err == nil {
		p, err := a.findPlugin(r.Volume.Driver)
		if err != nil {
			return err
		}

		if err := rmtree.Remove(d.bootFile(pod)); err != nil {
			return err
		}

		if exists(d.user(pod)) {
			_, err = p.node.NodeUnpublishVolume(ctx, &spec.NodeUnpublishVolumeRequest{
				VolumeId:   r.Volume.Handle,
				TargetPath: target,
			})
		}

		if ignoreMissing(err) == nil && isLast && exists(stage) {
			_, err = p.node.NodeUnstageVolume(ctx, &spec.NodeUnstageVolumeRequest{
				VolumeId:          r.Volume.Handle,
				StagingTargetPath: stage,
			})
		}
		if ignoreMissing(err) != nil {
			return err
		}
	}

	if err := removePoint(d.ownTarget(pod), target); err != nil {
		return err
	}

	if !isLast {
		return rmtree.Remove(d.user(pod))
	}

	if err := removePoint(d.ownStage(), stage); err != nil {
		return err
	}

	return rmtree.Remove(string(d))
}

func removeEmpty(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
