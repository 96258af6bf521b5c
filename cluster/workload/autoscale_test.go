package workload

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestPodsOwnNumbersNeverLeadToZero(t *testing.T) {
	m := newModelCluster(t, 1, Set{
		Replicas:  2,
		Autoscale: &Autoscale{Max: 9, Targets: []Target{{Metric: "requests", PerPod: 10}}},
	})
	for range 30 {
		m.runAtOnce()
		m.in.Readings = map[string]Readings{"requests": {Pods: map[string]float64{}}}
		for name := range m.pods {
			m.in.Readings["requests"].Pods[name] = 0
		}
		m.in.Now = m.in.Now.Add(15 * time.Second)
	}

	m.expectRolledOut(1)
}

func TestPodsThatComeAndGoDoNotScaleASet(t *testing.T) {
	const wanted = 20
	for name, c := range map[string]struct {
		target Target
		total  float64 // for the set, or shared by the pods
		ofPods bool
		pods   []int
	}{
		"the set's number":    {Target{PerPod: 10}, 200, false, []int{19, 21, 22}},
		"the pods' numbers":   {Target{PerPod: 10}, 210, true, []int{15, 25}},
		"a value above":       {Target{Value: 10}, 12, false, []int{0, 15}},
		"a value below":       {Target{Value: 10}, 8.5, false, []int{25}},
		"few overloaded pods": {Target{PerPod: 10}, 100, true, []int{5}},
	} {
		for _, pods := range c.pods {
			m := newModelCluster(t, 1, Set{Replicas: pods})
			m.runAtOnce()

			c.target.Metric, m.in.Status.Replicas = "load", wanted
			m.changeSet(func(s *Set) {
				s.Autoscale = &Autoscale{Max: 60, Targets: []Target{c.target}, Down: ScalingRules{Window: -1}}
			})

			readings := Readings{Set: &c.total}
			if c.ofPods {
				readings = Readings{Pods: map[string]float64{}}
				for name := range m.pods {
					readings.Pods[name] = c.total / float64(pods)
				}
			}

			m.in.Readings = map[string]Readings{"load": readings}
			m.planOnce()
			if m.in.Status.Replicas != wanted {
				t.Errorf("%s, with %d pods: %d replicas", name, pods, m.in.Status.Replicas)
			}
		}
	}
}

const (
	databaseKey   = "StatefulSet/default/web"
	autoscalerKey = autoscalerKind + "/default/web"
)

func (l *upgradeLab) putAutoscaler(target string) {
	l.Helper()
	text := "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, " +
		"spec: {scaleTargetRef: {kind: StatefulSet, name: " + target + "}, minReplicas: 4, maxReplicas: 8}}"
	l.check(l.Manifests.Put(l.Context(), autoscalerKey, yamlToJSON(l, text)))
}

func (l *upgradeLab) expectPodsAndClaims(after string, want int) {
	l.Helper()
	if pods, claims := len(l.settle()), l.listClaims(); pods != want || len(claims) != want {
		l.Fatalf("after %s: %d pods and the claims %v, want %d", after, pods, claims, want)
	}
}

func TestASetKeepsItsPodsAndClaimsWithoutItsAutoscaler(t *testing.T) {
	const spec = "podManagementPolicy: Parallel, persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, " +
		claimTemplateText
	for name, replicas := range map[string]string{"without replicas": "", "with replicas": ", replicas: 1"} {
		inUpgradeLab(t, name, manifestPrefix, func(l *upgradeLab) {
			l.leadWith(FromManifest)
			l.putAutoscaler("web")
			l.put("StatefulSet", spec+replicas, "web:1")
			l.expectPodsAndClaims("the start", 4)
			l.putAutoscaler("slip")
			l.expectPodsAndClaims("a slip in the target", 4)
			l.check(l.Manifests.Delete(l.Context(), autoscalerKey))
			l.leadWith(FromManifest)
			l.expectPodsAndClaims("the deletion and a new leader", 4)

			unread := strings.Join(l.status(databaseKey).Unread, " ")
			if strings.Contains(unread, "spec.replicas") != (replicas != "") {
				l.Errorf("unread: %s", unread)
			}
			if replicas != "" {
				l.refusedAt("spec.replicas")(l.Manifests.Rollback(l.Context(), databaseKey, 1))
			}

			l.put("StatefulSet", spec, "web:1")
			l.expectPodsAndClaims("a manifest without replicas", 4)
			l.stepDown()
			l.check(l.store.Delete(l.Context(), statusPrefix+manifestPrefix+databaseKey))
			l.leadWith(FromManifest)
			l.expectPodsAndClaims("the loss of the status", 4)
			l.put("StatefulSet", spec+", replicas: 1", "web:1")
			l.expectPodsAndClaims("a manifest with replicas", 1)
		})
	}
}

func TestASlipInTheTargetGivesReplicasNoEffect(t *testing.T) {
	const spec = "podManagementPolicy: Parallel, persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, replicas: 1, " +
		claimTemplateText
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		l.putAutoscaler("web")
		l.put("StatefulSet", spec, "web:1")
		l.stepDown() // so the controller sees both writes at once, as after an Apply
		l.putAutoscaler("slip")
		l.put("StatefulSet", spec, "web:2")
		l.leadWith(FromManifest)
		l.expectPodsAndClaims("an update with a slip", 4)
		l.put("StatefulSet", spec, "web:3")
		l.expectPodsAndClaims("another update", 4)

		unread := strings.Join(l.status(databaseKey).Unread, " ")
		if !strings.Contains(unread, autoscalerKey+" has no target") {
			l.Errorf("unread: %s", unread)
		}

		l.check(l.Manifests.Delete(l.Context(), autoscalerKey))
		l.expectPodsAndClaims("the deletion of the autoscaler", 4)
		l.put("StatefulSet", spec, "web:4")
		l.expectPodsAndClaims("an update without an autoscaler", 1)
	})
}

func TestAutoscalerWithoutATargetSaysSo(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		expect := func(want State) {
			l.Helper()
			l.settle()
			s, err := l.Manifests.Wait(l.Context(), autoscalerKey)
			_, failed := errors.AsType[*StateError](err)
			listed, _ := Statuses(l.store).Get(l.Context(), manifestPrefix+autoscalerKey)
			if s.State != want || (s.Kind != "") != failed || failed != (want == Stalled) ||
				strings.Contains(listed.Value.Message, databaseKey) != failed {
				l.Fatalf("%v, %+v; listed as %+v", err, s, listed.Value)
			}
		}

		l.leadWith(FromManifest)
		l.putAutoscaler("web")
		expect(Stalled)
		l.put("StatefulSet", "", "web:1")
		expect(Complete)
		l.check(l.Manifests.Delete(l.Context(), databaseKey))
		expect(Stalled)
	})
}

func TestAnAutoscalerThatLeavesASetLeavesItsNumber(t *testing.T) {
	scale.Gate(t)

	const other = "StatefulSet/default/other"
	const plain = "podManagementPolicy: Parallel, " + claimTemplateText
	const deleting = "persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, " + plain

	begin := func(l *upgradeLab, spec, otherSpec string) {
		l.leadWith(FromManifest)
		l.putAutoscaler("web")
		l.put("StatefulSet", spec+", replicas: 1", "web:1")
		text := strings.Replace(unreadManifest("StatefulSet", otherSpec, "web:1"), "name: web", "name: other", 1)
		l.check(l.Manifests.Put(l.Context(), other, yamlToJSON(l, text)))
		l.settle()
	}

	expect := func(l *upgradeLab, after string, want int) {
		l.Helper()
		l.settle()
		if l.status(databaseKey).Replicas != want {
			l.Fatalf("after %s: %+v", after, l.status(databaseKey))
		}
	}

	for spec, afterSameNumber := range map[string]int{plain: 1, deleting: 4} {
		inUpgradeLab(t, "for another set", manifestPrefix, func(l *upgradeLab) {
			begin(l, spec, "replicas: 4")
			l.stepDown() // so the controller sees both writes at once, as after an Apply
			l.put("StatefulSet", spec+", replicas: 1", "web:2")
			l.putAutoscaler("other")
			l.leadWith(FromManifest)
			expect(l, "an update with a slip", 4)
			l.putAutoscaler("web")
			l.settle()
			l.putAutoscaler("other")
			l.put("StatefulSet", spec+", replicas: 1", "web:3")
			expect(l, "a later update", afterSameNumber)
			l.put("StatefulSet", spec+", replicas: 2", "web:3")
			expect(l, "another number", 2)
		})
	}

	inUpgradeLab(t, "right after an update", manifestPrefix, func(l *upgradeLab) {
		begin(l, deleting, deleting+", replicas: 5")
		text := "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {scaleTargetRef: {kind: StatefulSet, name: other}, maxReplicas: 2}}"
		l.refusedAt("spec.scaleTargetRef")(l.Manifests.Put(l.Context(), autoscalerKey, yamlToJSON(l, text)))
		l.stepDown()
		l.put("StatefulSet", deleting+", replicas: 1", "web:2")
		l.check(l.Manifests.Delete(l.Context(), autoscalerKey))
		l.leadWith(FromManifest)
		expect(l, "its deletion", 4)
	})
}
