package scenarios

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestLeaveNamesTheClaimsThatItWouldStrand(t *testing.T) {
	scale.Gate(t)

	for _, name := range []string{"n2", "w1"} {
		simulate(t, cluster.LocalConfig{Nodes: 3, Workers: 1}, func(s *simulation) {
			n1, leaving := s.Node("n1"), s.Node(name)
			s.rollOut(n1, "default/db", workload.Set{
				Kind:     workload.StatefulSet,
				Replicas: 1,
				Claims:   []workload.Claim{{Name: "data"}},
				Pod:      workload.Pod{NodeSelector: map[string]string{"kubernetes.io/hostname": name}},
			})

			err := leaving.Leave(s.ctx)
			loss, ok := errors.AsType[*cluster.LossError](err)
			want := []string{"default/data-db-0"}
			if !ok || !slices.Equal(loss.Claims, want) || !errors.Is(err, cluster.ErrNodeInUse) {
				s.t.Fatalf("Leave of %s returns %v", name, err)
			}

			time.Sleep(failover)
			if leaving.Stats().Draining || !s.pod(n1, "default/db-0").Status.Ready {
				s.t.Errorf("the refusal has changed %s", name)
			}

			check(s.t, leaving.LeaveWith(s.ctx, cluster.RemoveOptions{Force: true}))
		})
	}
}

func TestLocalVolumeCountsAsDataOfItsNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 3, Workers: 1}, func(s *simulation) {
		n1 := s.Node("n1")
		for _, name := range []string{"n2", "w1"} {
			check(s.t, n1.CheckLoss(s.ctx, name))

			_, _, err := n1.Apply(s.ctx, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "PersistentVolume",
				"metadata": {"name": "disk-%[1]s"}, "spec": {"capacity": {"storage": "1Gi"},
				"accessModes": ["ReadWriteOnce"], "local": {"path": "/mnt/disk"},
				"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
					{"key": "kubernetes.io/hostname", "operator": "In", "values": [%[1]q]}]}]}}}}`, name))
			check(s.t, err)

			for _, err := range []error{n1.CheckLoss(s.ctx, name), s.Node(name).Leave(s.ctx)} {
				loss, isLoss := errors.AsType[*cluster.LossError](err)
				if !isLoss || !slices.Equal(loss.Volumes, []string{"disk-" + name}) {
					s.t.Errorf("the loss of %s is %v", name, err)
				}
			}
		}

		check(s.t, n1.CheckLoss(s.ctx, "unknown"))
		if err := s.Node("w1").CheckLoss(s.ctx, "n2"); !errors.Is(err, cluster.ErrNoStore) {
			s.t.Errorf("a worker's check returns %v", err)
		}
	})
}

func TestLeaveLooksAgainAfterItsDrain(t *testing.T) {
	scale.Gate(t)

	for _, name := range []string{"n2", "w1"} {
		simulate(t, cluster.LocalConfig{Nodes: 3, Workers: 1}, func(s *simulation) {
			n1, leaving := s.Node("n1"), s.Node(name)
			s.rollOut(n1, "default/web", workload.Set{
				Kind:     workload.Deployment,
				Replicas: 1,
				Pod:      workload.Pod{NodeSelector: map[string]string{"kubernetes.io/hostname": name}},
			})

			// A budget holds the drain up until the claim has come.
			_, _, err := n1.Apply(s.ctx, []byte(`{"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
				"metadata": {"name": "all"}, "spec": {"selector": {}, "minAvailable": 1}}`))
			check(s.t, err)
			time.Sleep(time.Second)

			result := make(chan error)
			go func() { result <- leaving.Leave(s.ctx) }()
			time.Sleep(time.Second)

			must(n1.Claims.Put(s.ctx, "default/late", workload.Claim{}))(s.t)
			must(n1.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
				return n1.Claims.BindTx(tx, "default/late", name)
			}))(s.t)
			must(n1.Budgets.Delete(s.ctx, "default/all"))(s.t)

			if err := <-result; !errors.As(err, new(*cluster.LossError)) {
				s.t.Fatalf("Leave of %s returns %v", name, err)
			}

			time.Sleep(failover)
			if row := must(n1.Nodes.Get(s.ctx, name))(s.t); row.Value.IsDraining() {
				s.t.Errorf("%s is still drained", name)
			}
		})
	}
}

const databasePod = "default/db-0"

// withCutOffDatabase cuts off the worker w1, which has the pod of a manifest's StatefulSet, until the worker is Lost.
func withCutOffDatabase(t *testing.T, annotations string, test func(*simulation, *cluster.Node)) {
	t.Helper()
	manifest := fmt.Sprintf(`{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
		"selector": {"matchLabels": {"app": "db"}}, "template": {
		"metadata": {"labels": {"app": "db"}, "annotations": {%s}},
		"spec": {"containers": [{"name": "db", "image": "db"}]}}}}`, annotations)

	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1}, func(s *simulation) {
		n1 := s.Node("n1")
		check(s.t, n1.Cordon(s.ctx, "n1"))
		_, _, err := n1.Apply(s.ctx, []byte(manifest))
		check(s.t, err)

		s.within(failover, "the pod runs", func() bool { return s.pod(n1, databasePod).Status.Ready })
		check(s.t, n1.Uncordon(s.ctx, "n1"))

		s.Partition("w1")
		time.Sleep(5 * failover)
		test(s, n1)
	})
}

func (s *simulation) expectDatabaseStays(n *cluster.Node, why string) {
	s.t.Helper()
	time.Sleep(2 * failover)
	if status := s.pod(n, databasePod).Status; status.Node != "w1" || len(s.runs()) != 1 {
		s.t.Fatalf("%s, the pod is on %q, and runs on %v", why, status.Node, s.runsByNode())
	}
}

func TestStatefulSetOfAManifestNeverRunsTwiceUnforced(t *testing.T) {
	scale.Gate(t)

	withCutOffDatabase(t, "", func(s *simulation, n1 *cluster.Node) {
		s.expectDatabaseStays(n1, "when its node is lost")
		if message := s.pod(n1, databasePod).Status.Message; !strings.Contains(message, workload.TaintOutOfService) {
			s.t.Errorf("the pod's message names no way out: %q", message)
		}

		loss, ok := errors.AsType[*cluster.LossError](n1.Forget(s.ctx, "w1"))
		if !ok || !slices.Equal(loss.Pods, []string{databasePod}) {
			s.t.Errorf("Forget is refused with %v", loss)
		}
		s.expectDatabaseStays(n1, "after Forget")

		must(n1.Nodes.Update(s.ctx, "w1", func(i *cluster.NodeInfo) error { i.Draining = true; return nil }))(s.t)
		s.expectDatabaseStays(n1, "in a drain")

		must(n1.Pods.Delete(s.ctx, databasePod))(s.t)
		s.expectDatabaseStays(n1, "when it is deleted")

		s.Heal()
		s.within(4*failover, "the pod is replaced", func() bool {
			if len(s.runs()) > 1 {
				s.t.Fatalf("the pod runs on %v", s.runsByNode())
			}
			return s.runsByNode()["n1"] == 1
		})
	})
}

func TestOperatorCanReplaceThePodOfASilentNode(t *testing.T) {
	scale.Gate(t)

	for name, force := range map[string]func(*simulation, *cluster.Node) error{
		"forget": func(s *simulation, n *cluster.Node) error {
			return n.ForgetWith(s.ctx, "w1", cluster.RemoveOptions{Force: true})
		},
		"taint": func(s *simulation, n *cluster.Node) error {
			_, err := n.Nodes.Update(s.ctx, "w1", func(i *cluster.NodeInfo) error {
				i.Taints = []scheduler.Taint{{Key: workload.TaintOutOfService, Effect: scheduler.NoExecute}}
				return nil
			})
			return err
		},
		"delete": func(s *simulation, n *cluster.Node) error {
			_, err := n.Store.Update(s.ctx, func(tx *raftstore.Tx) error {
				return n.Pods.DeleteWithinTx(tx, databasePod, 0)
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCutOffDatabase(t, "", func(s *simulation, n1 *cluster.Node) {
				check(s.t, force(s, n1))
				s.within(failover, "the pod is replaced", func() bool { return s.runsByNode()["n1"] == 1 })
			})
		})
	}
}

func TestAnnotationLetsAStatefulSetFailOver(t *testing.T) {
	withCutOffDatabase(t, `"`+workload.AnnotationAtMostOne+`": "true"`, func(s *simulation, _ *cluster.Node) {
		if on := s.runsByNode(); on["n1"] != 1 || on["w1"] != 0 {
			s.t.Errorf("the pod runs on %v", on)
		}
	})
}
