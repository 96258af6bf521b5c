package scenarios

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

const externalName = "example.com/disks"

func (s *simulation) claimStatus(n *cluster.Node, name string) workload.ClaimStatus {
	s.t.Helper()
	return must(n.Claims.Get(s.ctx, "default/"+name))(s.t).Value.Status
}

// awaitSelection returns the node for which a claim's provisioner is asked.
func (s *simulation) awaitSelection(n *cluster.Node, claim string) string {
	s.t.Helper()
	s.within(time.Minute, claim+" has a node", func() bool {
		status := s.claimStatus(n, claim)
		return status.SelectedNode != "" && status.Provisioner != ""
	})
	return s.claimStatus(n, claim).SelectedNode
}

// planExternalVolume returns what a provisioner would put for a claim now.
func (s *simulation) planExternalVolume(n *cluster.Node, claim string) workload.PersistentVolume {
	s.t.Helper()
	row := must(n.Store.Get(s.ctx, schema.Claims+"default/"+claim))(s.t)
	return workload.PersistentVolume{
		Class:           "ext",
		Size:            1,
		Path:            s.t.TempDir(),
		Node:            s.claimStatus(n, claim).SelectedNode,
		Claim:           "default/" + claim,
		ClaimUID:        schema.UID(row.Key, row.Create, ""),
		Provisioner:     externalName,
		DeleteWithClaim: true,
	}
}

func TestExternalProvisionerIsToldWhereThePodFits(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: externalName}))(s.t)

		// The pods exclude each other, also while none of them has a node.
		labels := clusterparts.Labels{"app": "db"}
		apart := []scheduler.PodTerm{
			{Selector: must(clusterparts.NewSelector(labels))(s.t), TopologyKey: clusterparts.LabelHostname},
		}

		var nodes []string
		for _, name := range []string{"a", "b", "c"} {
			must(n.Claims.Put(s.ctx, "default/"+name, workload.Claim{Class: "ext", Size: 1}))(s.t)
			time.Sleep(time.Second)
			if status := s.claimStatus(n, name); status.Provisioner != "" {
				s.t.Errorf("before its first pod the claim has %+v", status)
			}

			pod := workload.Pod{Labels: labels, Claims: []string{name}, PodAntiAffinity: apart}
			must(n.Pods.Put(s.ctx, "default/"+name, pod))(s.t)
			nodes = append(nodes, s.awaitSelection(n, name))
		}

		if len(slices.Compact(slices.Sorted(slices.Values(nodes)))) != 3 {
			s.t.Fatalf("the selected nodes are %v", nodes)
		}

		s.expectPodWaits(n, "a", "its volume is being made for "+nodes[0])
		must(n.PersistentVolumes.Put(s.ctx, "made", s.planExternalVolume(n, "a")))(s.t)
		if r := s.awaitRun(n, "a"); r.Status.Node != nodes[0] || r.Status.Nomination.Node != "" {
			s.t.Errorf("the pod runs with %+v, and its volume is on %s", r.Status, nodes[0])
		}

		s.deletePodAndClaim(n, "a")
		v := must(n.PersistentVolumes.Get(s.ctx, "made"))(s.t).Value
		if v.Status.Phase != workload.VolumeReleased || !v.DeleteWithClaim {
			s.t.Errorf("the provisioner finds %+v", v)
		}
	})
}

func TestExternalProvisionerThatRefusesANodeGetsAnother(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: externalName}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Claims: []string{"a"}, DeleteOnEviction: true}))(s.t)

		var tried []string
		for range 3 {
			node := s.awaitSelection(n, "a")
			if slices.Contains(tried, node) {
				s.t.Fatalf("%s is selected after %v", node, tried)
			}

			tried = append(tried, node)
			must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
				return n.Claims.SelectNodeTx(tx, "default/a", "")
			}))(s.t)
		}

		s.awaitSelection(n, "a")
		must(n.PersistentVolumes.Put(s.ctx, "made", s.planExternalVolume(n, "a")))(s.t)
		s.awaitRun(n, "a")
	})
}

func TestExternalVolumeOfADeletedClaimIsReleased(t *testing.T) {
	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: externalName, Immediate: true}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		late := s.planExternalVolume(n, "a")

		must(n.Claims.Delete(s.ctx, "default/a"))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		must(n.PersistentVolumes.Put(s.ctx, "late", late))(s.t)
		time.Sleep(5 * time.Second)

		phase := must(n.PersistentVolumes.Get(s.ctx, "late"))(s.t).Value.Status.Phase
		if status := s.claimStatus(n, "a"); phase != workload.VolumeReleased || status.Provisioner != externalName {
			s.t.Errorf("the volume is %s, and the new claim has %+v", phase, status)
		}
	})
}

func TestLocalPathIsBuiltInUntilItsProgramIsInstalled(t *testing.T) {
	const class = `{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: ext},
  provisioner: rancher.io/local-path, volumeBindingMode: WaitForFirstConsumer}`
	const role = `{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole,
  metadata: {name: local-path-provisioner-role}}`

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		apply := func(text string) {
			_, _, err := n.Apply(s.ctx, []byte(text))
			check(s.t, err)
			time.Sleep(time.Second)
		}

		apply(class)
		must(n.Claims.Put(s.ctx, "default/old", workload.Claim{Class: "ext", Size: 1}))(s.t)
		s.runWithClaims(n, "old", "old")

		apply(role)
		must(n.Claims.Put(s.ctx, "default/new", workload.Claim{Class: "ext", Size: 1}))(s.t)
		must(n.Pods.Put(s.ctx, "default/new", workload.Pod{Claims: []string{"new"}}))(s.t)
		s.awaitSelection(n, "new")
		s.runWithClaims(n, "again", "old")

		must(n.Store.Delete(s.ctx, workload.Prefix+"access/ClusterRole/local-path-provisioner-role"))(s.t)
		s.awaitRun(n, "new")
	})
}

func TestClaimsGoToTheFormInWhichNodesHaveTheirDriver(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{}, func(s *simulation) {
		n := s.Node("n1")
		announce := func(node, form string) {
			check(s.t, s.Node(node).SetAttributes(func(a *membership.Attributes) {
				a.Labels = clusterparts.Labels{workload.LabelCSIDriver + "disks": form}
			}))
			time.Sleep(5 * time.Second)
		}

		// So an earlier release has left a claim whose driver could not register.
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: "disks", Immediate: true}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		time.Sleep(time.Second)
		planned := s.volumeOf(n, "a").Name

		announce("n2", string(workload.PluginProvider))
		_, err := n.PersistentVolumes.Get(s.ctx, planned)
		if status := s.claimStatus(n, "a"); status.Provisioner != "disks" || !errors.Is(err, raftstore.ErrNotFound) {
			s.t.Fatalf("the claim has %+v, and its planned volume %v", status, err)
		}

		announce("n3", "true")
		if status := s.claimStatus(n, "a"); status.Provisioner != "disks" {
			s.t.Fatalf("one node has taken the claim from the driver's sidecars: %+v", status)
		}

		announce("n2", "true")
		if v := s.volumeOf(n, "a"); v.IsExternal() || s.claimStatus(n, "a").Provisioner != "" {
			s.t.Errorf("the driver's sockets get %+v", v)
		}
	})
}

func TestExternalClaimLeavesANodeThatIsLost(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 2}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Nodes.Update(s.ctx, "n1", func(i *cluster.NodeInfo) error { i.Cordoned = true; return nil }))(s.t)
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: externalName}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Claims: []string{"a"}}))(s.t)

		first := s.awaitSelection(n, "a")
		check(s.t, s.Node(first).Close())
		s.within(10*time.Minute, "the claim has the other worker", func() bool {
			node := s.claimStatus(n, "a").SelectedNode
			return node != "" && node != first
		})

		must(n.PersistentVolumes.Put(s.ctx, "made", s.planExternalVolume(n, "a")))(s.t)
		s.awaitRun(n, "a")
	})
}

func TestExternalClaimLeavesANodeOfAnotherCluster(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "ext", workload.StorageClass{Provisioner: externalName}))(s.t)
		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "ext", Size: 1}))(s.t)
		time.Sleep(time.Minute)

		must(n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
			return n.Claims.SelectNodeTx(tx, "default/a", "elsewhere")
		}))(s.t)
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Claims: []string{"a"}}))(s.t)
		s.within(time.Minute, "the claim has a node of this cluster", func() bool {
			return s.claimStatus(n, "a").SelectedNode == "n1"
		})
	})
}

func TestWorkerCannotClaimABuiltInDriver(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		n := s.Node("n1")
		must(n.StorageClasses.Put(s.ctx, "own", workload.StorageClass{Provisioner: workload.DirectoryDriver}))(s.t)
		check(s.t, s.Node("w1").SetAttributes(func(a *membership.Attributes) {
			a.Labels = clusterparts.Labels{
				workload.LabelCSIDriver + workload.DirectoryDriver: string(workload.PluginProvider),
			}
		}))
		time.Sleep(5 * time.Second)

		must(n.Claims.Put(s.ctx, "default/a", workload.Claim{Class: "own", Size: 1}))(s.t)
		onServer := map[string]string{clusterparts.LabelHostname: "n1"}
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Claims: []string{"a"}, NodeSelector: onServer}))(s.t)
		s.awaitRun(n, "a")
	})
}
