package scenarios

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func withScratch(p workload.Pod) workload.Pod {
	p.Volumes = []workload.Volume{{Name: "scratch", Ephemeral: &workload.Claim{Size: 1024}}}
	return p
}

func (s *simulation) awaitNoFile(path string) {
	s.t.Helper()
	s.within(time.Minute, path+" is gone", func() bool { _, err := os.Stat(path); return err != nil })
}

func TestEphemeralClaimComesAndGoesWithItsPod(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/a-b", withScratch(workload.Pod{})))(s.t)
		r := s.awaitRun(n, "a-b")
		dir := r.VolumeDir("scratch")
		check(s.t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))

		claim := must(n.Claims.Get(s.ctx, "default/a-b-scratch"))(s.t).Value
		if claim.Size != 1024 || claim.PodUID != r.UID() || !r.OwnsClaim(claim) {
			s.t.Errorf("the claim is %+v", claim)
		}

		must(n.Pods.Put(s.ctx, "default/a-b", withScratch(workload.Pod{})))(s.t)
		time.Sleep(time.Minute)
		must(os.Stat(filepath.Join(dir, "file")))(s.t)
		if starts := s.startsByPod()["default/a-b"]; starts != 1 {
			s.t.Errorf("the same pod, put again, has had %d starts", starts)
		}

		must(n.Pods.Delete(s.ctx, "default/a-b"))(s.t)
		s.awaitNoFile(dir)
		s.awaitNoFile(filepath.Join(filepath.Dir(dir), "ephemeral", filepath.Base(dir)))
		if _, err := n.Claims.Get(s.ctx, "default/a-b-scratch"); err == nil {
			s.t.Error("the claim stays")
		}
	})
}

func TestEphemeralVolumeNeverUsesTheClaimOfAnother(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Claims.Put(s.ctx, "default/a-scratch", workload.Claim{}))(s.t)
		must(n.Pods.Put(s.ctx, "default/a", withScratch(workload.Pod{})))(s.t)
		s.expectPodWaits(n, "a", "was not created for this pod")

		must(n.Pods.Delete(s.ctx, "default/a"))(s.t)
		time.Sleep(time.Minute)
		if c := must(n.Claims.Get(s.ctx, "default/a-scratch"))(s.t).Value; c.Status != (workload.ClaimStatus{}) {
			s.t.Errorf("the claim has %+v", c.Status)
		}

		must(n.Pods.Put(s.ctx, "default/a", withScratch(workload.Pod{})))(s.t)
		time.Sleep(time.Minute)
		must(n.Claims.Delete(s.ctx, "default/a-scratch"))(s.t)
		s.awaitRun(n, "a")
	})
}

func TestPodOfASetLeavesItsEphemeralVolumeOnALostWorker(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 2}, func(s *simulation) {
		n := s.Node("n1")
		check(s.t, n.Cordon(s.ctx, "n1"))
		set := workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: withScratch(workload.Pod{})}
		s.rollOut(n, "default/db", set)

		first := s.awaitRun(n, "db-0")
		check(s.t, os.WriteFile(filepath.Join(first.VolumeDir("scratch"), "file"), nil, 0o600))
		s.Partition(first.Status.Node)
		s.within(5*time.Minute, "the pod runs elsewhere", func() bool {
			now := s.pod(n, "default/db-0").Status
			return now.Ready && now.Node != first.Status.Node
		})

		s.Heal()
		s.awaitNoFile(first.VolumeDir("scratch"))

		// A drain is not held up by the claim either, and the first node has nothing left for the next one.
		check(s.t, n.Drain(s.ctx, s.pod(n, "default/db-0").Status.Node))
		last := s.awaitRun(n, "db-0")
		files := must(os.ReadDir(last.VolumeDir("scratch")))(s.t)
		if last.Status.Node != first.Status.Node || len(files) > 0 {
			s.t.Errorf("it is on %s, with %v", last.Status.Node, files)
		}
	})
}

func TestVolumesThatANodeCannotMountAreNamed(t *testing.T) {
	idle := func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }
	cfg := cluster.Config{Run: runner.Goroutines{"idle": idle}.Run}

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		n, export := s.Node("n1"), &workload.NFS{Server: "files.test", Path: "/"}
		must(n.PersistentVolumes.Put(s.ctx, "share", workload.PersistentVolume{Size: 1, NFS: export}))(s.t)
		must(n.Claims.Put(s.ctx, "default/share", workload.Claim{Volume: "share"}))(s.t)

		for name, c := range map[string]struct {
			pod  workload.Pod
			want string
		}{
			"image": {workload.Pod{Volumes: []workload.Volume{{Name: "v", Image: "a"}}}, "only a runner of containers"},
			"nfs":   {workload.Pod{Volumes: []workload.Volume{{Name: "v", NFS: export}}}, "lacks the addon nfs"},
			"claim": {workload.Pod{Claims: []string{"share"}}, "lacks the addon nfs"},
		} {
			c.pod.Command = []string{"idle"}
			must(n.Pods.Put(s.ctx, "default/"+name, c.pod))(s.t)
			s.expectPodWaits(n, name, c.want)
		}
	})
}

func TestNFSVolumeServesPodsOnSeveralWorkers(t *testing.T) {
	// It stands in for the addon nfs, and reads what that reads.
	mounts := cluster.Addon{Name: "nfs", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		mount := func(ctx context.Context, r *cluster.Running) error {
			row, err := n.Share.PersistentVolumes.Get(ctx, "share", raftstore.Local())
			if err == nil {
				r.Volumes = map[string]string{"share": row.Value.NFS.Path}
			}
			return err
		}
		return cluster.Attachment{Steps: []runner.Step{{Name: "nfs", Prepare: mount}}}, nil
	}}

	cfg := cluster.LocalConfig{Nodes: 1, Workers: 2, Node: cluster.Config{Addons: []cluster.Addon{mounts}}}
	simulate(t, cfg, func(s *simulation) {
		n, export := s.Node("n1"), &workload.NFS{Server: "files.test", Path: "/export"}
		must(n.PersistentVolumes.Put(s.ctx, "share",
			workload.PersistentVolume{Size: 1, Modes: workload.ReadWriteMany, NFS: export}))(s.t)
		must(n.Claims.Put(s.ctx, "default/share",
			workload.Claim{Class: workload.NoClass, Modes: workload.ReadWriteMany}))(s.t)
		set := workload.Set{Kind: workload.DaemonSet, Pod: workload.Pod{Claims: []string{"share"}}}
		s.rollOut(n, "default/web", set)

		for _, r := range s.runs() {
			if r.Volumes["share"] != "/export" || len(r.KeepPermissions) != 1 {
				s.t.Errorf("%s has %v, and keeps the permissions of %v", r.Name, r.Volumes, r.KeepPermissions)
			}
		}
		if nodes := s.runsByNode(); len(nodes) != 3 {
			s.t.Errorf("its pods are on %v", nodes)
		}
	})
}
