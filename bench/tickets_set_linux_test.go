package main

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/internal/testing/ticketstest"
)

const (
	ticketsManifest = "../examples/tickets/tickets.yaml"
	ticketsManual   = "../docs/kubernetes-deployment.md"
)

// ticketsSet is the example's StatefulSet, with a load on its Service.
type ticketsSet struct {
	*platform
	serviceAddr string
	load        *ticketstest.Load
	cluster     string // the store's ID, which only a recovery may change
}

func deployTickets(p *platform) *ticketsSet {
	s := &ticketsSet{platform: p}
	s.t.Cleanup(s.showLogsIfFailed)

	manifest, err := filepath.Abs(ticketsManifest)
	s.must(err)
	s.shell(`kubectl create secret generic tickets --from-literal=secret="$(openssl rand -base64 32)"`)
	s.shell("kubectl apply -f " + manifest)

	// The machine has no default route, and a packet needs some route before the proxy's rules see it.
	var service corev1.Service
	s.get("services/tickets", &service)
	s.must(s.net.AddRoute(netip.MustParsePrefix(service.Spec.ClusterIP+"/32"), netip.MustParseAddr(boxAddr).Next()))

	s.serviceAddr = service.Spec.ClusterIP + ":80"
	s.cluster = s.awaitVoters(3).Cluster
	s.load = ticketstest.StartLoad(s.t, s.net, 100*time.Millisecond, s.serviceAddr)
	s.load.AwaitWrites(s.t, s.serviceAddr)
	return s
}

func (s *ticketsSet) showLogsIfFailed() {
	if s.t.Failed() {
		said, _ := s.tryShell(`set +e; tail -n 5 log/*; kubectl get events | tail -n 20
			kubectl get pods,pvc,pdb -o wide; tail -n 40 /var/log/pods/*/*/*.log`)
		s.t.Log(said)
	}
}

// followManual runs a command that the manual must have. oldNew fills in the manual's sample values.
func (s *ticketsSet) followManual(command string, oldNew ...string) {
	manual, err := os.ReadFile(ticketsManual)
	s.must(err)
	if !strings.Contains(string(manual), command) {
		s.t.Fatalf("%s lacks the command %q", ticketsManual, command)
	}

	s.shell(strings.NewReplacer(oldNew...).Replace(command))
}

func (s *ticketsSet) get(path string, object any) {
	text, err := s.fetch(s.t.Context(), "GET", "api/v1/namespaces/default/"+path, "")
	s.must(err)
	s.must(json.Unmarshal([]byte(text), object))
}

func (s *ticketsSet) listPods() []corev1.Pod {
	var pods corev1.PodList
	s.get("pods", &pods)
	return pods.Items
}

func (s *ticketsSet) clientOf(pod corev1.Pod) *ticketstest.Client {
	return ticketstest.NewClient(s.net, pod.Status.PodIP+":8080")
}

func isServing(pod corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// awaitPods waits until there are so many pods, and they pass a check.
func (s *ticketsSet) awaitPods(count int, what string, check func([]corev1.Pod) error) {
	ticketstest.Await(s.t, what, func() error {
		pods := s.listPods()
		if len(pods) != count {
			return fmt.Errorf("there are %d pods, want %d", len(pods), count)
		}
		return check(pods)
	})
}

// awaitVoters waits for so many ready pods, which are all the voters.
func (s *ticketsSet) awaitVoters(count int) (leader ticketstest.Status) {
	s.awaitPods(count, fmt.Sprint(count, " voters"), func(pods []corev1.Pod) (err error) {
		var clients []*ticketstest.Client
		for _, pod := range pods {
			if !isServing(pod) {
				return fmt.Errorf("%s is not ready", pod.Name)
			}
			clients = append(clients, s.clientOf(pod))
		}

		leader, err = ticketstest.CheckWhole(s.t.Context(), clients)
		return err
	})
	return leader
}

// awaitWhole is awaitVoters for the cluster as it was, which must also take writes through the Service.
func (s *ticketsSet) awaitWhole(count int) {
	if got := s.awaitVoters(count).Cluster; got != s.cluster {
		s.t.Fatalf("the pods are in cluster %s, want %s", got, s.cluster)
	}
	s.load.AwaitWrites(s.t, s.serviceAddr)
}

// killPods leaves the pods no time for a handover.
func (s *ticketsSet) killPods(names ...string) {
	s.shell("kubectl delete pod --grace-period=1 --timeout=5m " + strings.Join(names, " "))
}

// doomVolume deletes a pod's claim, which goes when the pod does. The result waits for the new claim.
func (s *ticketsSet) doomVolume(pod string) (awaitNew func()) {
	var old corev1.PersistentVolumeClaim
	s.get("persistentvolumeclaims/data-"+pod, &old)
	s.followManual("kubectl delete pvc data-tickets-1 --wait=false", "tickets-1", pod)

	return func() {
		ticketstest.Await(s.t, "a new volume", func() error {
			var claims corev1.PersistentVolumeClaimList
			s.get("persistentvolumeclaims", &claims)
			for _, claim := range claims.Items {
				if claim.Name == old.Name && claim.UID != old.UID && claim.Status.Phase == corev1.ClaimBound {
					return nil
				}
			}
			return fmt.Errorf("%s has not been replaced", old.Name)
		})
	}
}

func (s *ticketsSet) evict(pod string) error {
	eviction := fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, pod)
	_, err := s.fetch(s.t.Context(), "POST", "api/v1/namespaces/default/pods/"+pod+"/eviction", eviction)
	return err
}
