package workload

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (l *setLab) relabel(p Pod, labels clusterparts.Labels) []Pod {
	l.Helper()
	l.update(func(tx *raftstore.Tx) error {
		return l.Pods.AmendTx(tx, p.Key(), func(p *Pod) { p.Labels = labels })
	})
	return l.rest()
}

// orphanSet deletes a set as the policy Orphan does.
func (l *setLab) orphanSet(kind, name string) []Pod {
	l.Helper()
	key := kind + "/default/" + name
	l.update(func(tx *raftstore.Tx) error { return RetireTx(tx, manifestPrefix+key, ReleasePods) })

	if s, err := l.Manifests.Wait(l.Context(), key); err != nil || !s.Released {
		l.Fatalf("the status is %+v: %v", s, err)
	}

	l.check(l.Manifests.Delete(l.Context(), key))
	return l.rest()
}

func (l *setLab) expectSamePods(after string, got, want []Pod) {
	l.Helper()
	same := func(a, b Pod) bool { return a.UID() == b.UID() && a.Status.Placement == b.Status.Placement }
	if !slices.EqualFunc(got, want, same) {
		l.Fatalf("after %s the pods are %s; want %s, not restarted", after, podNames(got), podNames(want))
	}
}

func (l *setLab) listManifests() (keys []string) {
	for row, err := range l.Manifests.All(l.Context()) {
		l.check(nil, err)
		keys = append(keys, row.Key)
	}
	return keys
}

func hasSet(p *Pod) bool { return p.Origin.Kind != "" }

func TestARelabelledPodIsReleasedAndReplaced(t *testing.T) {
	for kind, spec := range map[string]string{
		"Deployment": "replicas: 2",
		"ReplicaSet": "replicas: 2",
		"DaemonSet":  "minReadySeconds: 0",
		"Job":        "parallelism: 2",
	} {
		inSetLab(t, kind, func(l *setLab) {
			first := l.putSet(kind, "web", spec, "v1")[0]
			pods := l.relabel(first, clusterparts.Labels{"app": "debug"})

			l.expectSamePods("the release", podsWith(pods, (*Pod).isOrphan), []Pod{first})
			if len(podsWith(pods, hasSet)) != 2 || l.statusOf(kind, "web").Ready != 2 {
				l.Errorf("the pods are %s", podNames(pods))
			}
		})
	}
}

func TestAStatefulSetWaitsForItsReleasedPod(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		before := l.putSet("StatefulSet", "db", "replicas: 2, "+claimTemplateText, "v1")
		pods := l.relabel(before[1], clusterparts.Labels{"app": "debug"})
		l.expectSamePods("the release", pods, before)
		if s := l.statusOf("StatefulSet", "db"); s.Active != 1 || !strings.Contains(s.Message, "is taken") {
			l.Errorf("the status is %+v", s)
		}

		if v, _ := pods[1].Volume("data"); pods[1].Validate() != nil || v.Claim != "data-db-1" {
			l.Errorf("the released pod has the volume %+v: %v", v, pods[1].Validate())
		}

		labels := withEntry(before[1].Labels, labelRevisionHash, "db-"+before[1].Origin.Template)
		l.expectSamePods("the adoption", podsWith(l.relabel(pods[1], labels), hasSet), before)
	})
}

func TestASuccessorTakesTheOrphansWithoutARestart(t *testing.T) {
	scale.Gate(t)

	for kind, spec := range map[string]string{
		"Deployment":  "replicas: 300",
		"ReplicaSet":  "replicas: 3",
		"StatefulSet": "replicas: 2, persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}, " + claimTemplateText,
		"DaemonSet":   "minReadySeconds: 0",
	} {
		inSetLab(t, kind, func(l *setLab) {
			before := l.putSet(kind, "web", spec, "v1")
			for range 2 {
				l.expectSamePods("the deletion", l.orphanSet(kind, "web"), before)
				if left := l.listManifests(); (len(left) == 1) != (kind == "Deployment") {
					l.Errorf("the set has left %s", left)
				}

				for row, err := range l.Claims.All(l.Context()) {
					if err != nil || row.Value.Owner != "" || row.Value.Status.Deleting {
						l.Errorf("the claim is %+v: %v", row.Value, err)
					}
				}

				l.expectSamePods("the new set", podsWith(l.putSet(kind, "web", spec, "v1"), hasSet), before)
				s := l.statusOf(kind, "web")
				if s.State != Complete || s.Updated != len(before) && kind != "ReplicaSet" {
					l.Errorf("the status is %+v", s)
				}
			}

			l.check(l.Manifests.Delete(l.Context(), kind+"/default/web"))
			if pods := l.rest(); len(pods)+len(l.listManifests()) > 0 {
				l.Errorf("the set has left %s and %s", podNames(pods), l.listManifests())
			}
		})
	}
}

func TestAnAdoptedPodStaysWhenItsTemplateComesBack(t *testing.T) {
	for kind, spec := range map[string]string{"StatefulSet": "replicas: 2, serviceName: web, ", "DaemonSet": ""} {
		inSetLab(t, kind, func(l *setLab) {
			before := l.putSet(kind, "web", spec+"minReadySeconds: 0", "v1")
			l.orphanSet(kind, "web")
			l.putSet(kind, "web", spec+"updateStrategy: {type: OnDelete}", "v2")

			l.expectSamePods("the return", l.putSet(kind, "web", spec+"minReadySeconds: 0", "v1"), before)
			if s := l.statusOf(kind, "web"); s.Updated != len(before) || s.Updated == 0 {
				l.Errorf("the status is %+v", s)
			}
		})
	}
}

func TestOnlyAdoptablePodsAreAdopted(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		labels := clusterparts.Labels{"app": "web"}
		l.check(l.Pods.Put(l.Context(), "default/free", Pod{Labels: labels, Image: "a", Adoptable: true}))
		l.check(l.Pods.Put(l.Context(), "default/own", Pod{Labels: labels, Image: "a"}))
		l.check(l.Pods.Put(l.Context(), "other/free", Pod{Labels: labels, Image: "a", Adoptable: true}))
		l.rest()

		// A Deployment takes only pods that name one of its templates.
		l.putSet("Deployment", "web", "replicas: 0", "v1")
		if pods := l.rest(); len(pods) != 3 || len(podsWith(pods, hasSet)) > 0 {
			l.Fatalf("the pods are %+v", pods)
		}

		l.check(l.Manifests.Delete(l.Context(), "Deployment/default/web"))
		l.putSet("ReplicaSet", "web", "replicas: 2", "v1")
		own, err := l.Manifests.Pods(l.Context(), "ReplicaSet/default/web")
		if names := podNames(own); err != nil || len(names) != 2 || names[0] != "free" {
			l.Errorf("the ReplicaSet has %s: %v", names, err)
		}

		if pods := l.putSet("ReplicaSet", "web", "replicas: 0", "v1"); len(pods) != 2 {
			l.Errorf("the pods are %s", podNames(pods))
		}
	})
}

func TestAReplicaSetKeepsItsPodsThroughANewTemplate(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		before := l.putSet("ReplicaSet", "web", "replicas: 2", "v1")
		l.expectSamePods("a new template", l.putSet("ReplicaSet", "web", "replicas: 2", "v2"), before)

		pods := l.putSet("ReplicaSet", "web", "replicas: 3", "v2")
		updated := podsWith(pods, func(p *Pod) bool { return p.Image == "v2" })
		if len(pods) != 3 || len(updated) != 1 {
			l.Errorf("the pods are %+v", pods)
		}

		l.expectSamePods("shrinking", l.putSet("ReplicaSet", "web", "replicas: 2", "v2"), before)
	})
}

func TestADeploymentRollsOverAReplicaSet(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		before := l.putSet("ReplicaSet", "old", "replicas: 1", "v1")

		l.judge = func(p *Pod) string { return map[string]string{"v2": "not yet"}[p.Image] }
		pods := l.putSet("Deployment", "web", "replicas: 4, revisionHistoryLimit: 0", "v2")
		l.expectSamePods("the adoption", podsWith(pods, isReady), before)
		if s := l.statusOf("Deployment", "web"); len(s.Templates) != 2 || s.Templates[0].ReplicaSet.Name != "old" {
			l.Errorf("the status is %+v", s)
		}

		l.judge = func(*Pod) string { return "" }
		pods = l.rest()
		updated := podsWith(pods, func(p *Pod) bool { return p.Image == "v2" })
		if left := l.listManifests(); len(pods) != 4 || len(updated) != 4 || len(left) != 1 {
			l.Errorf("the pods are %s, and the manifests %s", podNames(pods), left)
		}
	})
}

// putLargeSet is putSet for two replicas of nearly the largest template.
func (l *setLab) putLargeSet(kind, name, image string) []Pod {
	l.Helper()
	text := setText(kind, name, "replicas: 2", image+", env: [{name: A, value: VALUE}]")
	data := strings.Replace(string(yamlToJSON(l, text)), "VALUE", strings.Repeat("a", 460<<10), 1)
	l.check(l.Manifests.Put(l.Context(), kind+"/default/"+name, []byte(data)))
	return l.rest()
}

func TestADeploymentAdoptsALargeReplicaSet(t *testing.T) {
	scale.Gate(t)

	inSetLab(t, "", func(l *setLab) {
		before := l.putLargeSet("ReplicaSet", "old", "v1")
		l.judge = func(p *Pod) string { return map[string]string{"v2": "not yet"}[p.Image] }
		pods := podsWith(l.putLargeSet("Deployment", "web", "v2"), isReady)
		l.expectSamePods("the adoption", pods, before)

		history, err := l.Manifests.History(l.Context(), "Deployment/default/web")
		if err != nil || len(history) != 2 || pods[0].Labels[LabelSet] != "web" {
			l.Errorf("there are %d revisions, and a pod has the labels %v: %v", len(history), pods[0].Labels, err)
		}
	})
}

func TestADeploymentTakesThePodsOfALargeReplicaSetWithItsTemplate(t *testing.T) {
	scale.Gate(t)

	inSetLab(t, "", func(l *setLab) {
		l.putLargeSet("ReplicaSet", "a", "v1")
		l.putLargeSet("ReplicaSet", "b", "v1")

		pods := l.putLargeSet("Deployment", "web", "v1")
		if left := l.listManifests(); len(pods) != 2 || len(left) != 2 {
			l.Errorf("the pods are %s, and the manifests %s", podNames(pods), left)
		}
	})
}

func TestAnAdoptedTemplateOutlastsThatOfAnEarlierDeployment(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		const key = "Deployment/default/web"
		l.putSet("Deployment", "web", "replicas: 1", "v1")

		l.stepDown()
		l.check(l.Manifests.Delete(l.Context(), key))
		l.check(l.Manifests.Put(l.Context(), key, yamlToJSON(l, setText("Deployment", "web", "replicas: 1", "v2"))))
		l.check(l.Manifests.Put(l.Context(), "ReplicaSet/default/old",
			yamlToJSON(l, setText("ReplicaSet", "old", "replicas: 1", "v1"))))

		l.startLeading(FromManifest)
		l.rest()
		if history, err := l.Manifests.History(l.Context(), key); err != nil || len(history) != 2 {
			l.Errorf("there are %d revisions: %v", len(history), err)
		}
	})
}

func TestANewSelectorReplacesPods(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.putSet("Deployment", "web", "replicas: 2", "v1")
		text := strings.ReplaceAll(setText("Deployment", "web", "replicas: 2", "v1"), "app: web", "app: new")
		l.check(l.Manifests.Put(l.Context(), "Deployment/default/web", yamlToJSON(l, text)))

		if pods := l.rest(); len(pods) != 2 || len(podsWith(pods, hasSet)) != 2 || pods[0].Labels["app"] != "new" {
			l.Errorf("the pods are %+v", pods)
		}
	})
}

func TestReleaseFromSetLeavesThePodItsName(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.check(l.Sets.Put(l.Context(), "default/pool", Set{Replicas: 1, Pod: Pod{Image: "a"}}))

		var taken []Pod
		for range 3 {
			p := podsWith(l.rest(), hasSet)[0]
			l.check(l.Pods.ReleaseFromSet(l.Context(), p.Key()))
			taken = append(taken, p)
		}

		l.check(l.Sets.Delete(l.Context(), "default/pool"))
		l.expectSamePods("the set's deletion", l.rest(), taken)

		if _, err := l.Pods.ReleaseFromSet(l.Context(), "default/none"); !errors.Is(err, raftstore.ErrNotFound) {
			l.Errorf("releasing a missing pod: %v", err)
		}
	})
}

func TestAPodWithAnotherOwnerSurvivesItsSet(t *testing.T) {
	for name, isForeground := range map[string]bool{"background": false, "foreground": true} {
		inSetLab(t, name, func(l *setLab) {
			kept := l.putSet("ReplicaSet", "web", "replicas: 2", "v1")[0]
			l.update(func(tx *raftstore.Tx) error {
				return l.Pods.AmendTx(tx, kept.Key(), func(p *Pod) { p.SurvivesSet = true })
			})

			if isForeground {
				l.update(func(tx *raftstore.Tx) error { return RetireTx(tx, kept.Owner, DeletePods) })
			} else {
				l.check(l.Manifests.Delete(l.Context(), "ReplicaSet/default/web"))
			}

			pods := l.rest()
			l.expectSamePods("the set's deletion", pods, []Pod{kept})
			if !pods[0].isOrphan() {
				l.Errorf("the pod is %+v", pods[0])
			}
		})
	}
}

func TestAHeldPodIsReplacedAndStays(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		held := l.putSet("Deployment", "web", "replicas: 1", "v1")[0]
		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, held.Key(), true) })

		pods := l.putSet("Deployment", "web", "replicas: 1", "v2")
		revision := l.store.Revision()
		if len(pods) != 2 || len(podsWith(pods, isReady)) != 1 || len(l.rest()) != 2 || l.store.Revision() != revision {
			l.Fatalf("the pods are %+v, or the set keeps writing", pods)
		}

		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, held.Key(), false) })
		if pods := l.rest(); len(pods) != 1 || pods[0].Image != "v2" {
			l.Errorf("the pods are %+v", pods)
		}
	})
}

func TestAHeldPodThatIsDeletedIsNoFailureOfItsJob(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		held := l.putEarlierJob("backoffLimit: 0")
		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, held.Key(), true) })
		l.update(func(tx *raftstore.Tx) error { return l.Pods.DeleteWithinTx(tx, held.Key(), 0) })
		if pods, s := l.rest(), l.statusOf("Job", "web"); len(pods) != 2 || s.Failed != 0 || s.Ready != 1 {
			l.Fatalf("the pods are %s, and the status is %+v", podNames(pods), s)
		}

		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, held.Key(), false) })
		if pods, s := l.rest(), l.statusOf("Job", "web"); len(pods) != 1 || s.Failed != 0 || s.Ready != 1 {
			l.Errorf("without the hold the pods are %s, and the status is %+v", podNames(pods), s)
		}
	})
}

func TestARefusedPodOfAStatefulSetWaitsForItsPredecessors(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.judge = func(p *Pod) string { return map[string]string{"web-1": "not yet"}[p.Name] }
		l.relabel(l.putSet("StatefulSet", "web", "replicas: 2, serviceName: web", "v1")[0], nil)

		l.judge = func(*Pod) string { return "" }
		if pods := l.rest(); len(pods) != 1 {
			l.Errorf("the pods are %s", podNames(pods))
		}
	})
}

func TestADaemonSetPrefersAnAdoptedPodToARefusedOne(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.judge = func(*Pod) string { return "no" }
		l.putSet("DaemonSet", "web", "updateStrategy: {type: OnDelete}", "v1")

		bare := Pod{Labels: clusterparts.Labels{"app": "web"}, Image: "v0"}
		l.check(l.Pods.Put(l.Context(), "default/bare", bare))
		before := podsWith(l.rest(), isReady)
		l.update(func(tx *raftstore.Tx) error {
			return l.Pods.AmendTx(tx, "default/bare", func(p *Pod) { p.Adoptable = true })
		})

		l.expectSamePods("the adoption", podsWith(podsWith(l.rest(), isReady), hasSet), before)
	})
}

func TestDeletingATemplateReplacesItsPods(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.check(l.Sets.Put(l.Context(), "default/web", Set{Replicas: 2, Pod: Pod{Image: "a"}}))
		for range 3 {
			before := l.rest()[0]
			l.update(func(tx *raftstore.Tx) error { return DeleteRevisionTx(tx, before.Owner, before.Origin.Template) })

			pods := l.rest()
			s, err := l.Sets.Status(l.Context(), "default/web")
			if err != nil || len(pods) != 2 || pods[0].Origin.Template == before.Origin.Template ||
				len(s.Templates) != 1 {
				l.Fatalf("the pods are %s, and the status is %+v: %v", podNames(pods), s, err)
			}

			l.startLeading(FromManifest)
			l.expectSamePods("a new leader", l.rest(), pods)
		}
	})
}

func TestASelectorOnTheSetsOwnLabelsReleasesNothing(t *testing.T) {
	for _, admits := range []string{"true", "false"} {
		inSetLab(t, admits, func(l *setLab) {
			text := strings.ReplaceAll(setText("Deployment", "copy", "replicas: 2", "v1"), "app: web", LabelSet+": web")
			text = strings.Replace(text, "'true'", "'"+admits+"'", 1)
			l.check(l.Manifests.Put(l.Context(), "Deployment/default/copy", yamlToJSON(l, text)))

			if pods := l.rest(); len(pods) != 2 || len(podsWith(pods, hasSet)) != 2 {
				l.Errorf("the pods are %s", podNames(pods))
			}
		})
	}
}

func TestAdoptionOpensNoWayPastAdmission(t *testing.T) {
	inSetLab(t, "a ReplicaSet for a Deployment without admission", func(l *setLab) {
		plain := strings.Replace(setText("Deployment", "web", "replicas: 1", "v1"), AnnotationAdmitPods, "other", 1)
		l.check(l.Manifests.Put(l.Context(), "Deployment/default/web", yamlToJSON(l, plain)))
		l.judge = func(*Pod) string { return "no" }

		l.putSet("ReplicaSet", "other", "replicas: 1", "bad")
		if s := l.statusOf("Deployment", "web"); len(s.Templates) != 1 {
			l.Errorf("the templates are %+v", s.Templates)
		}
	})

	inSetLab(t, "a pod with the gate", func(l *setLab) {
		p := Pod{
			Labels:    clusterparts.Labels{"app": "web"},
			Image:     "bad",
			Adoptable: true,
			Gates:     []string{GateAdmission},
		}

		l.check(l.Pods.Put(l.Context(), "default/free", p))
		if pods := l.putSet("ReplicaSet", "web", "replicas: 1", "v1"); len(pods) != 2 || hasSet(&pods[0]) {
			l.Errorf("the pods are %+v", pods)
		}
	})
}

func TestAReleasedPodKeepsTheVolumesThatItHadInItsSet(t *testing.T) {
	p := Pod{
		Name:    "db-0",
		Claims:  []string{"host-db-0"},
		Volumes: []Volume{{Name: "host", HostPath: "/"}},
		Origin:  Origin{Kind: StatefulSet},
	}

	before, _ := p.Volume("host")
	if after, _ := p.WithoutSet().Volume("host"); after.Claim != before.Claim || after.HostPath != "" {
		t.Errorf("the volume was %+v, and is %+v", before, after)
	}
}
