package main

import (
	"flag"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/internal/testing/ticketstest"
)

var runsTickets = flag.Bool("tickets", false, "run the trials of examples/tickets, which take minutes")

func TestTicketsOnKubernetes(t *testing.T) { tryTickets(t, (*platform).installKubernetes) }

func TestTicketsOnOrchestrator(t *testing.T) { tryTickets(t, (*platform).installOrchestrator) }

// Each event begins and ends with three voters. The founders are cleared late, since until then empty copies could
// found a second cluster.
var ticketsEvents = []struct {
	name         string
	cause        func(*ticketsSet)
	callsMayFail bool
}{
	{"a rolling update", (*ticketsSet).rollOut, false},
	{"two evictions", (*ticketsSet).evictTwo, false},
	{"3 to 5 to 3 copies, twice", (*ticketsSet).scaleUpAndDown, false},
	{"all pods stop, and get new addresses", (*ticketsSet).stopAll, true},
	{"all pods are killed, and get new addresses", (*ticketsSet).killAll, true},
	{"the leader's volume is lost", (*ticketsSet).loseLeadersVolume, true},
	{"new addresses and a lost volume at once", (*ticketsSet).loseVolumeAndAddresses, true},
	{"a scale-down ends the majority", (*ticketsSet).scaleBelowMajority, true},
	{"two volumes are lost", (*ticketsSet).loseTwoVolumes, true},
	{"a volume is lost after the recovery", (*ticketsSet).loseVolumeAndAddresses, true},
	{"an update clears the founders", (*ticketsSet).clearFounders, false},
	{"two volumes are lost without founders", (*ticketsSet).loseTwoVolumes, true},
}

func tryTickets(t *testing.T, install func(*platform)) {
	if !*runsTickets {
		t.Skip("it runs nightly, with -tickets")
	}

	p := preparePlatform(t, "../examples/tickets")
	install(p)
	s := deployTickets(p)

	for _, event := range ticketsEvents {
		t.Log(event.name)
		earlier := len(s.load.SettledCalls())
		began := time.Now()
		event.cause(s)
		s.awaitWhole(3)

		calls := s.load.SettledCalls()
		acknowledged, failed := ticketstest.CountWrites(calls[earlier:])
		t.Logf("    %.0f s, %d writes acknowledged, %d failed", time.Since(began).Seconds(), acknowledged, failed)

		s.must(ticketstest.CheckHistory(calls))
		for _, call := range calls[earlier:] {
			if call.Err != nil && !event.callsMayFail {
				t.Errorf("a call has failed: %+v", call)
			}
		}
	}

	reports, err := s.clientOf(s.listPods()[0]).Reports(t.Context())
	s.must(err)
	s.must(ticketstest.CheckFence(reports))
	if len(reports) < 2 {
		t.Errorf("the job has not changed hands: %+v", reports)
	}
}

// replaceAll checks that no pod has any of the old addresses after replace.
func (s *ticketsSet) replaceAll(replace func()) {
	before := s.listPods()
	replace()
	s.awaitWhole(3)

	for _, pod := range s.listPods() {
		for _, old := range before {
			if pod.Status.PodIP == old.Status.PodIP {
				s.t.Errorf("%s has the address %s, which %s had", pod.Name, pod.Status.PodIP, old.Name)
			}
		}
	}
}

const awaitRollout = "kubectl rollout status statefulset/tickets --timeout=10m"

func (s *ticketsSet) rollOut() {
	s.replaceAll(func() {
		s.shell("kubectl rollout restart statefulset/tickets")
		s.shell(awaitRollout)
	})
}

func (s *ticketsSet) clearFounders() {
	s.replaceAll(func() {
		s.followManual("kubectl set env statefulset/tickets FOUNDERS=")
		s.shell(awaitRollout)
	})
}

func (s *ticketsSet) evictTwo() {
	leader, followers := s.findRoles()

	// The budget's status lags behind the pods.
	ticketstest.Await(s.t, "the first eviction", func() error { return s.evict(leader) })

	if err := s.evict(followers[0]); !strings.Contains(fmt.Sprint(err), "disruption budget") {
		s.t.Fatalf("the second eviction: %v, want a refusal by the budget", err)
	}
}

func (s *ticketsSet) findRoles() (leader string, followers []string) {
	leader = s.awaitVoters(3).Leader
	for _, pod := range s.listPods() {
		if pod.Name != leader {
			followers = append(followers, pod.Name)
		}
	}
	return leader, followers
}

// The second time, the new pods find the volumes of the first time.
func (s *ticketsSet) scaleUpAndDown() {
	for _, count := range []int{5, 3, 5, 3} {
		s.scale(count)
		s.awaitWhole(count)
	}
}

func (s *ticketsSet) scale(count int) {
	s.followManual("kubectl scale statefulset/tickets --replicas=5", "5", fmt.Sprint(count))
}

func (s *ticketsSet) stopAll() {
	s.replaceAll(func() { s.shell("kubectl delete pod -l app=tickets --timeout=5m") })
}

func (s *ticketsSet) killAll() {
	s.replaceAll(func() { s.killPods("tickets-0", "tickets-1", "tickets-2") })
}

func (s *ticketsSet) loseLeadersVolume() {
	leader, _ := s.findRoles()
	awaitNew := s.doomVolume(leader)
	s.killPods(leader)
	awaitNew()
}

func (s *ticketsSet) loseVolumeAndAddresses() {
	awaitNew := s.doomVolume("tickets-0")
	s.killAll()
	awaitNew()
}

// The way back is the earlier number of copies.
func (s *ticketsSet) scaleBelowMajority() {
	for _, count := range []int{3, 5} {
		s.scale(count)
		s.awaitWhole(count)

		s.scale(1)
		s.checkOutage(1)

		s.scale(count)
		s.awaitWhole(count)
	}

	s.scale(3)
}

// checkOutage waits for so many pods that are not ready, and checks that none of them gives out a number.
func (s *ticketsSet) checkOutage(count int) {
	s.awaitPods(count, "the probes to fail", func(pods []corev1.Pod) error {
		for _, pod := range pods {
			if isServing(pod) {
				return fmt.Errorf("%s is ready", pod.Name)
			}
		}
		return nil
	})

	for _, pod := range s.listPods() {
		if number, err := s.clientOf(pod).Take(s.t.Context(), "outage"); err == nil {
			s.t.Fatalf("%s has given out %d without a majority", pod.Name, number)
		}
	}
}

// The leader keeps its volume, since only its log is sure to have each acknowledged write.
func (s *ticketsSet) loseTwoVolumes() {
	leader, followers := s.findRoles()
	awaitFirst, awaitSecond := s.doomVolume(followers[0]), s.doomVolume(followers[1])
	s.killPods(followers...)
	awaitFirst()
	awaitSecond()

	source := leader + "@" + s.cluster
	s.awaitAdvice(source)
	s.checkOutage(3)
	s.checkNoSecondCluster()

	const sample = "tickets-0@5f0c1d7e9a3b48c6b2e4d8a17c90f365"
	s.followManual("kubectl set env statefulset/tickets RECOVER_FROM="+sample, sample, source)
	s.followManual("kubectl delete pod -l app=tickets")
	s.cluster = s.awaitVoters(3).Cluster
}

var recoveryAdvice = regexp.MustCompile(`recover from ([\w-]+@\w+)`)

// awaitAdvice waits until the log of each pod names the way back. Only the latest advice counts, since the pod may
// have lived through an earlier outage.
func (s *ticketsSet) awaitAdvice(source string) {
	s.awaitPods(3, "the way back", func(pods []corev1.Pod) error {
		for _, pod := range pods {
			log, err := s.tryShell("cat /var/log/pods/*_" + string(pod.UID) + "/*/*.log")
			if err != nil {
				return err
			}

			advice := recoveryAdvice.FindAllStringSubmatch(log, -1)
			if len(advice) == 0 || advice[len(advice)-1][1] != source {
				return fmt.Errorf("%s advises %q, want %s", pod.Name, advice, source)
			}
		}
		return nil
	})
}

func (s *ticketsSet) checkNoSecondCluster() {
	for _, pod := range s.listPods() {
		status, err := s.clientOf(pod).Status(s.t.Context())
		s.must(err)
		if status.Leading || status.Cluster != "" && status.Cluster != s.cluster {
			s.t.Fatalf("%s has founded a cluster: %+v", pod.Name, status)
		}
	}
}
