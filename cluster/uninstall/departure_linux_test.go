package uninstall_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
	"github.com/clusterparts/clusterparts/raftstore"
)

// leaveFrom makes n1 leave a cluster of so many servers, after its first backup. onlyHere is the data that no other
// server takes, and makes the leave a forced one.
func leaveFrom(t *testing.T, servers int, onlyHere ...string) uninstall.Config {
	t.Parallel()
	images := cluster.Addon{Name: "images", Open: func(*cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{HandOver: func(context.Context) ([]string, error) { return onlyHere, nil }}, nil
	}}

	cfg := newNode(t)
	parent := t.TempDir()
	cfg.Node.Dir = filepath.Join(parent, "n1")

	local := must(cluster.Local(t.Context(), cluster.LocalConfig{
		Nodes: servers,
		Dir:   parent,
		Node: cluster.Config{
			Token:    cluster.NewCluster,
			Failover: 30 * time.Second, // no server is missed on a slow machine
			Addons:   []cluster.Addon{images, backup.Addon(backup.Schedule{})},
		},
	}))
	defer local.Close()

	node := local.Node("n1")
	for node.Stats().Addons[backup.AddonName].(backup.Stats).Last == nil {
		time.Sleep(10 * time.Millisecond)
	}

	check(t, node.LeaveWith(t.Context(), cluster.RemoveOptions{Force: len(onlyHere) > 0}))
	return cfg
}

func findLoss(t *testing.T, cfg uninstall.Config) uninstall.LossError {
	t.Helper()
	_, err := uninstall.Run(t.Context(), cfg)
	loss, isLoss := errors.AsType[*uninstall.LossError](err)
	if !isLoss {
		t.Fatal("the error is", err)
	}

	loss.Dir = ""
	return *loss
}

func TestServerThatHasLeftNeedsNoForce(t *testing.T) {
	cfg := leaveFrom(t, 2)

	// Other files in the directory are still data.
	others := []string{"backups/before-upgrade.backup", "backups/n2-20000101T000000Z.backup", "claims/default_db/rows"}
	others = append(others, "store.before-recovery/log")
	writeFiles(t, cfg.Node.Dir, others...)

	want := uninstall.LossError{
		Claims:  []string{"default/db"},
		Backups: []string{"before-upgrade.backup", "n2-20000101T000000Z.backup"},
		Entries: []string{"store.before-recovery"},
	}
	if got := findLoss(t, cfg); got.Error() != want.Error() {
		t.Errorf("the loss is %+v; want %+v", got, want)
	}

	for _, file := range others {
		check(t, os.Remove(filepath.Join(cfg.Node.Dir, file)))
	}

	report, err := uninstall.Run(t.Context(), cfg)
	if _, statErr := os.Stat(cfg.Node.Dir); err != nil || statErr == nil {
		t.Errorf("the directory stays: %v; %v", err, report)
	}
}

func TestLastServerNeedsForceAfterItsLeave(t *testing.T) {
	if loss := findLoss(t, leaveFrom(t, 1)); !loss.Store || len(loss.Backups) != 1 {
		t.Errorf("the loss is %+v", loss)
	}
}

func TestDataOfAForcedLeaveNeedsForce(t *testing.T) {
	want := uninstall.LossError{AddonData: []string{"the image a", "the image b"}}
	if got := findLoss(t, leaveFrom(t, 2, want.AddonData...)); got.Error() != want.Error() {
		t.Errorf("the loss is %+v; want %+v", got, want)
	}
}

func TestStoreThatIsInAClusterAgainNeedsForce(t *testing.T) {
	cfg := leaveFrom(t, 2)
	must(raftstore.Recover(raftstore.Config{Name: "n1", Cluster: "cluster", Dir: filepath.Join(cfg.Node.Dir, "store")}))

	local := must(cluster.Local(t.Context(), cluster.LocalConfig{
		Nodes: 1,
		Dir:   filepath.Dir(cfg.Node.Dir),
		Node:  cluster.Config{Token: cluster.NewCluster},
	}))

	// The node withdraws its note in the background.
	for deadline := time.Now().Add(5 * time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(filepath.Join(cfg.Node.Dir, "store/left")); err != nil {
			break
		}
	}
	check(t, local.Close())

	if loss := findLoss(t, cfg); !loss.Store {
		t.Errorf("the loss is %+v", loss)
	}
}
