package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (w *wiring) newPodFiles(dirs poddir.Root) *podfiles.Files {
	images := slices.ContainsFunc(w.cfg.Addons, runsImages)
	return podfiles.New(podfiles.Config{
		Dirs:        dirs,
		Read:        w.readConfiguration,
		Isolates:    func(p *workload.Pod) bool { return images && p.Image != "" },
		Logger:      w.log,
		HasSupplier: w.cfg.runtime().Tokens,
		Machine: func() podfiles.Machine {
			own := w.currentAttributes()
			return podfiles.Machine{Addrs: own.Addrs, Resources: own.Resources}
		},
	})
}

// readConfiguration asks the node's own replica, so that pods restart without a majority. That has all that was written
// before the pod.
func (w *wiring) readConfiguration(ctx context.Context, ref podfiles.Ref) (values map[string][]byte, err error) {
	if ref.Secret {
		row, getErr := w.Share.Secrets.Get(ctx, ref.Key, raftstore.Local())
		values, err = row.Value.Data, getErr
	} else {
		row, getErr := w.Share.ConfigMaps.Get(ctx, ref.Key, raftstore.Local())
		if ref.OnlyText {
			row.Value.Binary = nil
		}
		values, err = row.Value.Values(), getErr
	}

	if errors.Is(err, raftstore.ErrNotFound) {
		err = podfiles.ErrMissing
	}

	return values, err
}

// followConfiguration decodes nothing: a node opens only the Secrets of its own pods.
func (w *wiring) followConfiguration(ctx context.Context) error {
	for ev, err := range w.Share.KV.Watch(ctx, raftstore.Range{Prefix: schema.Configuration}) {
		if err != nil {
			return err
		}

		if key, isSecret := strings.CutPrefix(ev.Key, schema.Secrets); isSecret {
			w.files.Changed(podfiles.Ref{Secret: true, Key: key})
		} else if key, isMap := strings.CutPrefix(ev.Key, schema.ConfigMaps); isMap {
			w.files.Changed(podfiles.Ref{Key: key})
		} else if ev.Key == schema.Keyring || ev.Op == clusterparts.Synced {
			w.files.Changed(podfiles.Ref{})
		}
	}

	return nil
}
