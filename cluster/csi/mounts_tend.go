package csi

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/table"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
)

func (a *addon) noteUnmount() { chans.Signal(a.unmounted) }

// tendMounts does on a node what no pod waits for: it gives up attachments, grows file systems, and clears what a crash
// has left.
func (a *addon) tendMounts(ctx context.Context, volumes *table.Cache[workload.PersistentVolume]) error {
	if err := a.node.WaitReady(ctx); err != nil { // after a restore the node first tells the store what it has mounted
		return err
	}

	afterUnmounts := func(ctx context.Context, due func(string)) error {
		for _, name := range listNames(a.dir) {
			due(name)
		}

		for {
			select {
			case <-ctx.Done():
				return nil
			case <-a.unmounted:
			}

			for _, row := range volumes.All() {
				if row.Value.Status.Attachment(a.node.Name()) != nil {
					due(row.Key)
				}
			}
		}
	}

	return table.Reconcile(ctx, volumes, func(ctx context.Context, name string) (after time.Duration, err error) {
		err = a.withVolume(ctx, name, func(d volumeDir) (err error) {
			row, _ := volumes.Get(name)
			after, err = a.tendMount(ctx, d, row.Value)
			return err
		})
		return after, err
	}, table.ReconcileConfig{
		Workers:    16,
		MaxBackoff: 30 * time.Second,
		Logger:     a.log,
		Also:       []func(context.Context, func(string)) error{afterUnmounts},
	})
}

func (a *addon) tendMount(ctx context.Context, d volumeDir, v workload.PersistentVolume) (time.Duration, error) {
	users := d.listUsers()
	if len(users) == 0 && exists(string(d)) {
		users = []string{"none"}
	}

	for _, pod := range users {
		if !exists(a.pods.Of(pod)) { // no Undo will come
			if err := a.unmount(ctx, d, pod); err != nil {
				return 0, err
			}
		}
	}

	if err := recordPolicy(d, v); err != nil {
		a.log.Warn("the reclaim policy of a volume may not outlive a restore", "volume", v.Name, "error", err)
	}

	switch at := v.Status.Attachment(a.node.Name()); {
	case at == nil || !at.InUse:
	case !exists(string(d)):
		_, err := a.node.PersistentVolumes.Report(ctx, v.Name, func(v *workload.PersistentVolume) error {
			if at := v.Status.Attachment(a.node.Name()); at != nil {
				at.InUse = false
			}
			return nil
		})
		return 0, ignoreNoRow(err)
	case isUsable(at) && v.Status.DeviceSize > v.Status.Size:
		for _, pod := range d.listUsers() {
			if _, err := os.Lstat(d.bootFile(pod)); err == nil {
				if err = a.expandFileSystem(ctx, d, v, pod); err != nil && ctx.Err() == nil {
					err = errors.Join(err, a.reportFailure(ctx, v.Name, err))
				}
				return 0, err
			}
		}
		return time.Second, nil // until a pod has it mounted
	}

	return 0, nil
}

// recordPolicy keeps the reclaim policy in the record of a mount up to date, since that corrects a restored store.
func recordPolicy(d volumeDir, v workload.PersistentVolume) error {
	r, err := volume.ReadRecord(string(d))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || r.Volume.Handle != v.Handle || r.Volume.DeleteWithClaim == v.DeleteWithClaim {
		return err
	}

	r.Volume.DeleteWithClaim = v.DeleteWithClaim
	return volume.WriteRecord(string(d), r)
}

func (a *addon) expandFileSystem(ctx context.Context, d volumeDir, v workload.PersistentVolume, pod string) error {
	p, err := a.findPlugin(v.Driver)
	if err != nil {
		return err
	}

	secrets, err := a.readSecret(ctx, v, "node-expand")
	if err != nil {
		return err
	}

	size := v.Status.DeviceSize
	_, err = p.node.NodeExpandVolume(ctx, &spec.NodeExpandVolumeRequest{
		VolumeId:          v.Handle,
		VolumePath:        d.target(pod),
		StagingTargetPath: p.stagingPath(d),
		CapacityRange:     &spec.CapacityRange{RequiredBytes: size},
		VolumeCapability:  p.capability(v),
		Secrets:           secrets,
	})
	if err != nil {
		return err
	}

	_, err = a.node.PersistentVolumes.Report(ctx, v.Name, func(v *workload.PersistentVolume) error {
		if s := &v.Status; s.DeviceSize == size {
			s.Size, s.DeviceSize, s.Message = size, 0, ""
		}
		return nil
	})

	return ignoreNoRow(err)
}
