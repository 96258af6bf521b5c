package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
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
		err = recoverAsSurvivor(dir, cfg, survivor)
	case isOfLostCluster:
		err = leaveLostCluster(dir, cfg, survivor)
	}

	if err := errors.Join(err, classifyStorageError(dir.Close())); err != nil {
		return fmt.Errorf("raftstore: opening %s to recover from %s: %w", cfg.Dir, survivor.Name, err)
	}

	return nil
}

func recoverAsSurvivor(dir *datadir.Dir, cfg Config, survivor datadir.Survivor) error {
	contents, err := dir.Replay()
	if err != nil {
		return classifyStorageError(err)
	}

	// An interrupted recovery has left the old cluster already, and can only go on.
	if !dir.Identity.Get().Recovering {
		if err := checkQuorumIsLost(cfg, survivor.Cluster, contents.Members); err != nil {
			return err
		}
	}

	cfg.Logger.Warn("recovering the cluster from this node's data", "node", cfg.Name)
	return classifyStorageError(recoverContents(dir, contents, cfg, RecoverOptions{}))
}

// leaveLostCluster makes a node new again that has found the lost cluster, but has received nothing from it.
func leaveLostCluster(dir *datadir.Dir, cfg Config, survivor datadir.Survivor) error {
	contents, err := dir.Replay()
	if err == nil {
		return rejectOtherSurvivor(cfg, survivor, contents.Members)
	}
	if !errors.Is(err, ErrNoStore) {
		return classifyStorageError(err)
	}

	return classifyStorageError(dir.Identity.Update(func(i *datadir.Identity) {
		*i = datadir.Identity{ID: datadir.NewNodeID(i.ID.Name()), ClusterName: i.ClusterName}
	}))
}

// rejectOtherSurvivor returns the error for a node with data that is not the one to recover from. Its data may be all
// that is left, so mistakes in the setting come before the advice to delete it.
func rejectOtherSurvivor(cfg Config, survivor datadir.Survivor, members []datadir.Member) error {
	if err := checkQuorumIsLost(cfg, survivor.Cluster, members); err != nil {
		return err
	}

	var names []string
	for _, m := range members {
		names = append(names, m.ID.Name())
	}

	// The name can still be right, if that node has joined while this one was behind.
	if !slices.Contains(names, survivor.Name) {
		return fmt.Errorf("%w: this node has data of the lost cluster, and knows no member %s, only %s; "+
			"check that name, and keep this directory until a new cluster has the data",
			ErrCluster, survivor.Name, strings.Join(names, ", "))
	}

	return fmt.Errorf("%w: this node has data of the lost cluster; once the new cluster works, "+
		"%s and let the node rejoin", ErrCluster, emptyDirectory)
}

// checkQuorumIsLost fails if the cluster still serves. Its voters may have returned since the log suggested a recovery,
// which would now make a second cluster.
func checkQuorumIsLost(cfg Config, cluster datadir.ClusterID, members []datadir.Member) error {
	addrs := slices.Clone(cfg.Join)
	for _, m := range members {
		addrs = append(addrs, m.Addr)
	}

	// If this node was the leader, the others first need an election.
	ctx, cancel := context.WithTimeout(context.Background(), 10*cfg.HeartbeatTimeout)
	defer cancel()

	dialer := rpc.Dialer{Network: cfg.Network, TLS: cfg.TLS, Cluster: cfg.Cluster}
	server := dialer.FindQuorum(ctx, addrs, cluster, 6*cfg.HeartbeatTimeout)
	if server == "" {
		return nil
	}

	return fmt.Errorf("%w: the cluster is not lost, since %s has a quorum; start this node without the recovery",
		ErrCluster, server)
}
