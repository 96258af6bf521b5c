package csi

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
)

// inlineRecord is a file in the pod's directory. It is written before the driver is called, and has all that
// unpublishing needs.
type inlineRecord struct {
	Driver string `json:"driver"`
	Handle string `json:"handle"`
	Target string `json:"target"`
	Boot   string `json:"boot,omitempty"` // the machine's, once the volume is published

	HasGroup bool `json:"hasGroup,omitempty"` // as in consumer
}

func (a *addon) inlineDir(pod string) string { return filepath.Join(a.pods.Of(pod), "pod.csi") }

// readInlineRecord returns zero for a missing or damaged file. What damages it, a crash of the machine, ends the mount.
func readInlineRecord(file string) (r inlineRecord) {
	text, _ := os.ReadFile(file)
	if json.Unmarshal(text, &r) != nil {
		return inlineRecord{}
	}
	return r
}

func (r inlineRecord) write(file string) error {
	text, _ := json.Marshal(r) // plain fields
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), atomicfile.Write(file, text)); err != nil {
		return fmt.Errorf("recording its mount: %w", err)
	}
	return nil
}

// prepareInline publishes an inline volume, and hands it to the runner as a claim.
func (a *addon) prepareInline(ctx context.Context, r *runner.Running, pod *workload.Pod, own workload.Volume) error {
	rules, err := a.readRules(ctx, own.CSI.Driver)
	if err != nil {
		return err
	}

	c := consumer{pod: pod, rules: rules, isInline: true}
	v := describeInline(pod, own)
	file := filepath.Join(a.inlineDir(pod.Key()), own.Name)

	// A pod that restarts, or has outlived the node's program, does not need the driver.
	if boot := readInlineRecord(file).Boot; boot == "" || boot != bootid.Read() {
		if err := a.mountInline(ctx, c, v, file); err != nil {
			return err
		}
	}

	record := readInlineRecord(file)
	target := record.Target
	c.hasGroup = record.HasGroup

	a.noteRepublish(c, own.Name, func(ctx context.Context) error {
		return a.locks.With(ctx, file, func() error {
			p, err := a.findPlugin(v.Driver)
			if err != nil || !exists(file) {
				return err
			}
			return a.publish(ctx, p, v, c, &spec.NodePublishVolumeRequest{TargetPath: target})
		})
	})

	claim := "csi_" + own.Name // no claim has an underscore
	c.giveVolume(r, v, claim, target)
	replaceVolume(r, workload.Volume{Name: own.Name, Claim: claim}, target, v.ReadOnly)
	return nil
}

// describeInline gives an inline volume the form of a persistent one, with the handle that the kubelet would choose.
func describeInline(pod *workload.Pod, own workload.Volume) workload.PersistentVolume {
	v := workload.PersistentVolume{
		Name:       own.Name,
		Driver:     own.CSI.Driver,
		Handle:     fmt.Sprintf("csi-%x", sha256.Sum256([]byte(pod.UID()+own.Name))),
		Attributes: own.CSI.Attributes,
		FSType:     own.CSI.FSType,
		ReadOnly:   own.CSI.ReadOnly,
	}
	if own.CSI.Secret != "" {
		v.Secrets = map[string]string{"node-publish": pod.Namespace + "/" + own.CSI.Secret}
	}

	return v
}

func (a *addon) mountInline(ctx context.Context, c consumer, v workload.PersistentVolume, file string) error {
	// The attributes of most drivers can name any storage, so a pod's author may set them only where the driver agrees.
	if !c.rules.Inline {
		return &runner.PodError{
			Err: fmt.Errorf("there is no CSIDriver %s that has the lifecycle mode Ephemeral", v.Driver),
		}
	}

	p, err := a.awaitRegistration(ctx, c, v.Driver)
	if err != nil {
		return err
	}

	record := inlineRecord{Driver: v.Driver, Handle: v.Handle, Target: a.kubelet.target(c.pod, v.Name)}
	if err := record.write(file); err != nil {
		return err
	}
	if err := makeParent(record.Target, a.describeMount(v, "Ephemeral")); err != nil {
		return err
	}

	if err := a.publish(ctx, p, v, c, &spec.NodePublishVolumeRequest{TargetPath: record.Target}); err != nil {
		return err
	}

	record.Boot, record.HasGroup = bootid.Read(), c.delegatesGroup(p)
	return record.write(file)
}

// replaceVolume copies all that it changes, which belongs to the pod's row.
func replaceVolume(r *runner.Running, v workload.Volume, dir string, isReadOnly bool) {
	r.Pod.Volumes = slices.Clone(r.Pod.Volumes)
	r.Pod.Volumes[slices.IndexFunc(r.Pod.Volumes, func(old workload.Volume) bool { return old.Name == v.Name })] = v

	dirs := map[string]string{v.Name: dir} // for processes
	maps.Copy(dirs, r.VolumeDirs)
	r.VolumeDirs = dirs

	if !isReadOnly {
		return
	}

	restrict := func(mounts []workload.Mount) []workload.Mount {
		mounts = slices.Clone(mounts)
		for i, m := range mounts {
			mounts[i].ReadOnly = m.ReadOnly || m.Volume == v.Name
		}
		return mounts
	}

	r.Mounts = restrict(r.Mounts)
	for _, list := range []*[]workload.Container{&r.Init, &r.Containers} {
		*list = slices.Clone(*list)
		for i, c := range *list {
			(*list)[i].Mounts = restrict(c.Mounts)
		}
	}
}

// undoInline goes by the disk.
func (a *addon) undoInline(ctx context.Context, pod string) (err error) {
	for _, name := range listNames(a.inlineDir(pod)) {
		file := filepath.Join(a.inlineDir(pod), name)
		if failure := a.locks.With(ctx, file, func() error { return a.unmountInline(ctx, file) }); failure != nil {
			err = errors.Join(err, fmt.Errorf("unmounting volume %s: %w", name, failure))
		}
	}
	return err
}

func (a *addon) unmountInline(ctx context.Context, file string) error {
	record := readInlineRecord(file)
	if record.Target == "" {
		return removeEmpty(file)
	}

	p, err := a.findPlugin(record.Driver)
	if err != nil {
		return err
	}

	_, err = p.node.NodeUnpublishVolume(ctx, &spec.NodeUnpublishVolumeRequest{
		VolumeId:   record.Handle,
		TargetPath: record.Target,
	})
	if ignoreMissing(err) != nil {
		return err
	}

	if err := removeMountPoint(record.Target); err != nil {
		return err
	}

	return removeEmpty(file)
}
