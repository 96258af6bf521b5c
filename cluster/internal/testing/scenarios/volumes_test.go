package scenarios

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// runWithClaims puts a pod of the default namespace, and returns its run once it is ready.
func (s *simulation) runWithClaims(n *cluster.Node, name string, claims ...string) cluster.Running {
	s.t.Helper()
	must(n.Pods.Put(s.ctx, "default/"+name, workload.Pod{Claims: claims}))(s.t)
	return s.awaitRun(n, name)
}

func (s *simulation) awaitRun(n *cluster.Node, name string) (found cluster.Running) {
	s.t.Helper()
	s.within(time.Minute, name+" is ready", func() bool { return s.pod(n, "default/"+name).Status.Ready })
	for _, r := range s.runs() {
		if r.Name == name {
			found = r
		}
	}
	return found
}

func (s *simulation) expectPodWaits(n *cluster.Node, name, text string) {
	s.t.Helper()
	time.Sleep(15 * time.Second)
	if p := s.pod(n, "default/"+name).Status; p.Ready || !strings.Contains(p.Message, text) {
		s.t.Errorf("%s is to wait with %q, and has %+v", name, text, p)
	}
}

func (s *simulation) volumeOf(n *cluster.Node, claim string) workload.PersistentVolume {
	s.t.Helper()
	name := must(n.Claims.Get(s.ctx, "default/"+claim))(s.t).Value.Status.Volume
	return must(n.PersistentVolumes.Get(s.ctx, name))(s.t).Value
}

func (s *simulation) deletePodAndClaim(n *cluster.Node, name string) {
	s.t.Helper()
	must(n.Claims.Delete(s.ctx, "default/"+name))(s.t)
	must(n.Pods.Delete(s.ctx, "default/"+name))(s.t)
	s.within(time.Minute, "the claim is gone", func() bool {
		_, err := n.Claims.Get(s.ctx, "default/"+name)
		return err != nil
	})
	time.Sleep(time.Second)
}

func expectFieldError(t *testing.T, err error, path string) {
	t.Helper()
	if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
		t.Errorf("%v; want an error for %q", err, path)
	}
}

func TestVolumeAndClaimFromManifests(t *testing.T) {
	scale.Gate(t)

	model := t.TempDir()
	text := []byte(`
{apiVersion: v1, kind: PersistentVolume, metadata: {name: model.v1}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadOnlyMany],
  persistentVolumeReclaimPolicy: Retain, hostPath: {path: '` + model + `'},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n3]}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: model}, spec: {accessModes: [ReadOnlyMany], volumeName: model.v1, resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fast}, provisioner: k8s.io/minikube-hostpath, parameters: {type: pd-ssd},
  allowedTopologies: [{matchLabelExpressions: [{key: kubernetes.io/hostname, values: [n2]}]}]}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {a: b}},
  template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c}]}},
  volumeClaimTemplates: [{metadata: {name: data, annotations: {volume.beta.kubernetes.io/storage-class: fast}},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}`)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		for range 2 {
			_, applied, err := n.Apply(s.ctx, text)
			check(s.t, err)
			for _, a := range applied {
				if len(a.Unread) > 0 {
					t.Errorf("%+v", a)
				}
			}

			if r := s.runWithClaims(n, "serve", "model"); r.Status.Node != "n3" || r.Volumes["model"] != model {
				t.Errorf("the pod is on %s with %v", r.Status.Node, r.Volumes)
			}
		}

		r := s.awaitRun(n, "db-0")
		if r.Status.Node != "n2" || filepath.Base(r.Volumes["data-db-0"]) != "default_data-db-0" {
			t.Errorf("db-0 is on %s with %v", r.Status.Node, r.Volumes)
		}

		_, _, err := n.Delete(s.ctx, text)
		check(s.t, err)
		time.Sleep(time.Minute)
		if s.volumeOf(n, "model").Status.Phase != workload.VolumeBound {
			t.Error("the volume is taken from under its pod")
		}

		s.deletePodAndClaim(n, "serve")
		if _, err := n.PersistentVolumes.Get(s.ctx, "model.v1"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the volume stays: %v", err)
		}

		must(os.Stat(model))(s.t)
	})
}

func TestSchedulerFindsTheNodeWithVolumesForAllClaims(t *testing.T) {
	scale.Gate(t)

	dir := t.TempDir()
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "disks", workload.StorageClass{
			Default:     true,
			Provisioner: workload.NoProvisioner,
		}))(s.t)

		putDisk := func(name, node, tier string, size int64) {
			v := workload.PersistentVolume{
				Class:  "disks",
				Size:   size,
				Node:   node,
				Path:   filepath.Join(dir, name),
				Labels: clusterparts.Labels{"tier": tier},
			}
			must(n.PersistentVolumes.Put(s.ctx, name, v))(s.t)
		}

		putDisk("alone", "n1", "fast", 10)
		putDisk("slow-1", "n2", "slow", 10)
		putDisk("slow-2", "n2", "slow", 10)
		putDisk("small", "n3", "fast", 5)
		putDisk("log", "n3", "slow", 8)
		putDisk("data", "n3", "fast", 10)
		must(n.Claims.Put(s.ctx, "default/log", workload.Claim{Size: 6}))(s.t)
		must(n.Claims.Put(s.ctx, "default/data", workload.Claim{Size: 7, Selector: "tier=fast"}))(s.t)
		time.Sleep(time.Minute)
		if must(n.Claims.Get(s.ctx, "default/log"))(s.t).Value.Status.Volume != "" {
			t.Error("a claim is bound before its pod")
		}

		r := s.runWithClaims(n, "db", "data", "log")
		if r.Status.Node != "n3" || r.Volumes["log"] != filepath.Join(dir, "log") ||
			r.Volumes["data"] != filepath.Join(dir, "data") {
			t.Errorf("the pod is on %s with %v", r.Status.Node, r.Volumes)
		}

		// Four pods want the three volumes that are large enough.
		must(n.Sets.Put(s.ctx, "default/s", workload.Set{
			Kind:      workload.StatefulSet,
			Replicas:  4,
			Unordered: true,
			Claims:    []workload.Claim{{Name: "d", Size: 10}},
		}))(s.t)

		time.Sleep(time.Minute)
		if len(s.runs()) != 4 {
			t.Errorf("the pods run on %v", s.runsByNode())
		}

		putDisk("late", "n1", "slow", 10)
		dirs := map[string]bool{}
		for i := range 4 {
			dirs[s.awaitRun(n, fmt.Sprint("s-", i)).VolumeDir("d")] = true
		}

		if len(dirs) != 4 {
			t.Errorf("four pods have %v", dirs)
		}
	})
}

func TestClaimThatCannotHaveWhatItAsksForGetsNoDirectory(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		must(n.StorageClasses.Put(s.ctx, "cloud", workload.StorageClass{Provisioner: "ebs.csi.aws.com"}))(s.t)
		must(n.StorageClasses.Put(s.ctx, "old", workload.StorageClass{
			Provisioner: "kubernetes.io/gce-pd",
			Immediate:   true,
		}))(s.t)
		must(n.PersistentVolumes.Put(s.ctx, "small", workload.PersistentVolume{
			Class: "manual",
			Size:  1,
			Path:  "/nowhere",
		}))(s.t)

		must(n.PersistentVolumes.Put(s.ctx, "share", workload.PersistentVolume{
			Class: "nfs",
			Size:  1024,
			Other: "nfs",
		}))(s.t)

		claim := func(name, fields string) {
			_, _, err := n.Apply(s.ctx, fmt.Appendf(nil, `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s},
				spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}, %s}}`, name, fields))
			check(s.t, err)
		}

		for i, c := range []struct{ fields, message string }{
			{"volumeName: missing", "the volume missing does not exist"},
			{"volumeName: small", "has only 1 bytes"},
			{"selector: {matchLabels: {a: b}}", "matches its selector"},
			{"dataSource: {kind: VolumeSnapshot, name: a}", "a data source"},
			{"volumeMode: Block", "a block device"},
			{"volumeMode: Block, dataSource: {kind: VolumeSnapshot, name: a}", "a block device"},
			{"storageClassName: manual", `no available volume of the class "manual"`},
			{"storageClassName: standard", "that class does not exist"},
			{"storageClassName: ''", "no available volume without a class"},
			{"storageClassName: cloud", "no node has the CSI driver ebs.csi.aws.com"},
			{"storageClassName: old", "is no CSI driver"},
			{"storageClassName: nfs", "of the kind nfs"},
		} {
			name := fmt.Sprint("c", i)
			claim(name, c.fields)
			must(n.Pods.Put(s.ctx, "default/"+name, workload.Pod{Claims: []string{name}}))(s.t)
			s.expectPodWaits(n, name, c.message)
		}

		if runs := s.startsByPod(); len(runs) > 0 {
			t.Errorf("%v have run", runs)
		}

		claim("chart", "storageClassName: gp2")
		must(n.StorageClasses.Put(s.ctx, "gp2", workload.StorageClass{}))(s.t)
		if r := s.runWithClaims(n, "chart", "chart"); filepath.Base(r.Volumes["chart"]) != "default_chart" {
			t.Errorf("a claim of another cluster's class has %v", r.Volumes)
		}

		_, err := n.Claims.Put(s.ctx, "default/chart", workload.Claim{Volume: "small"})
		expectFieldError(t, err, "volume")
		must(n.PersistentVolumes.Put(s.ctx, "missing", workload.PersistentVolume{
			Class: "late",
			Size:  1024,
			Path:  t.TempDir(),
		}))(s.t)
		s.awaitRun(n, "c0")
	})
}

func TestBlockVolumeGoesToNoClaim(t *testing.T) {
	scale.Gate(t)

	const block = `{apiVersion: v1, kind: PersistentVolume, metadata: {name: raw}, spec: {volumeMode: Block,
		storageClassName: disks, capacity: {storage: 10}, accessModes: [ReadWriteOnce], hostPath: {path: /nowhere}}}`

	for _, isImmediate := range []bool{false, true} {
		class := workload.StorageClass{Default: true, Provisioner: workload.NoProvisioner, Immediate: isImmediate}
		files := workload.PersistentVolume{Class: "disks", Size: 20, Node: "n3", Path: t.TempDir()}

		simulate(t, cluster.LocalConfig{}, func(s *simulation) {
			n := s.Node("n1")
			_, _, err := n.Apply(s.ctx, []byte(block))
			check(s.t, err)
			must(n.StorageClasses.Put(s.ctx, "disks", class))(s.t)
			must(n.PersistentVolumes.Put(s.ctx, "files", files))(s.t)

			must(n.Claims.Put(s.ctx, "default/any", workload.Claim{Size: 10}))(s.t)
			if r := s.runWithClaims(n, "any", "any"); r.Volumes["any"] != files.Path {
				t.Errorf("the pod has %v", r.Volumes)
			}

			must(n.Claims.Put(s.ctx, "default/named", workload.Claim{Volume: "raw"}))(s.t)
			must(n.Pods.Put(s.ctx, "default/named", workload.Pod{Claims: []string{"named"}}))(s.t)
			s.expectPodWaits(n, "named", "the volume raw is a block device")
		})
	}
}

func TestRetainedVolumeKeepsItsDataForTheClaimThatItIsGivenTo(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "kept", workload.StorageClass{Retain: true}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "kept", Size: 10}))(s.t)
		first := s.runWithClaims(n, "a", "a")
		rows, name := filepath.Join(first.Volumes["a"], "rows"), s.volumeOf(n, "a").Name
		check(s.t, os.WriteFile(rows, nil, 0o600))

		for _, size := range []int64{9, 11} {
			_, err := n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "kept", Size: size})
			expectFieldError(t, err, "size")
		}

		s.deletePodAndClaim(n, "a")

		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "kept", Size: 10}))(s.t)
		if again := s.runWithClaims(n, "a", "a"); again.Volumes["a"] == first.Volumes["a"] {
			t.Error("a new claim gets the data of a deleted one")
		}

		must(n.PersistentVolumes.Update(s.ctx, name, func(v *workload.PersistentVolume) error {
			v.Claim, v.DeleteWithClaim = "default/b", true
			return nil
		}))(s.t)

		must(n.Claims.Put(s.ctx, "default/b", workload.Claim{}))(s.t)
		r := s.runWithClaims(n, "b", "b")
		if r.Volumes["b"] != first.Volumes["a"] || r.Status.Node != first.Status.Node {
			t.Errorf("the heir is on %s with %v", r.Status.Node, r.Volumes)
		}

		must(os.Stat(rows))(s.t)

		check(s.t, os.Rename(first.Volumes["a"], first.Volumes["a"]+".away"))
		must(n.Pods.Put(s.ctx, "default/c", workload.Pod{Claims: []string{"b"}}))(s.t)
		s.expectPodWaits(n, "c", "has lost its data")
		must(n.Pods.Delete(s.ctx, "default/c"))(s.t)

		s.deletePodAndClaim(n, "b")
		_, rowErr := n.PersistentVolumes.Get(s.ctx, name)
		if _, err := os.Stat(filepath.Dir(filepath.Dir(first.Volumes["a"]))); err == nil || rowErr == nil {
			t.Errorf("the directory or the row stays: %v, %v", err, rowErr)
		}
	})
}

func TestReadWriteOncePodHasOnePod(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Modes: workload.ReadWriteOncePod}))(s.t)
		s.runWithClaims(n, "a", "a")
		must(n.Pods.Put(s.ctx, "default/b", workload.Pod{Claims: []string{"a"}}))(s.t)
		s.expectPodWaits(n, "b", "")
		must(n.Pods.Delete(s.ctx, "default/a"))(s.t)
		s.awaitRun(n, "b")
	})
}
