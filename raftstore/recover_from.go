package raftstore

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// recoverIfAsked does this node's share of RecoverFrom, before the node starts.
func recoverIfAsked(cfg Config) error {
	survivor, isAsked := datadir.ParseSurvivor(cfg.RecoverFrom)
	if !isAsked {
		return nil
	}

	dir, err := datadir.Open(cfg.FS, cfg.Dir, cfg.Name, cfg.Cluster, cfg.segmentBytes(), cfg.Logger)
	if err != nil {
		return fmt.Errorf("raftstore: opening %s: %w", cfg.Dir, classifyStorageError(err))
	}

	identity := dir.Identity.Get()
	isOfLostCluster := identity.Cluster == survivor.Cluster
	switch {
	case cfg.Name == survivor.Name && (isOfLostCluster || identity.Recovering):
		cfg.Logger.Warn("recovering the cluster from this node's data", "node", cfg.Name)
		_, err = recoverOpenDir(dir, cfg, RecoverOptions{AdvanceRevision: true})
		err = classifyStorageError(err)
	case isOfLostCluster:
		err = leaveLostCluster(dir)
	}

	if err := errors.Join(err, classifyStorageError(dir.Close())); err != nil {
		return fmt.Errorf("raftstore: opening %s to recover from %s: %w", cfg.Dir, survivor.Name, err)
	}

	return nil
}

// leaveLostCluster makes a node new again that has found the lost cluster, but has received nothing from it.
func leaveLostCluster(dir *datadir.Dir) error {
	_, err := dir.Replay()
	if err == nil {
		return fmt.Errorf("%w: this node has data of the lost cluster; once the new cluster works, "+
			"%s and let the node rejoin", ErrCluster, emptyDirectory)
	}
	if !errors.Is(err, ErrNoStore) {
		return classifyStorageError(err)
	}

	return classifyStorageError(dir.Identity.Update(func(i *datadir.Identity) {
		*i = datadir.Identity{ID: datadir.NewNodeID(i.ID.Name()), ClusterName: i.ClusterName}
	}))
}
