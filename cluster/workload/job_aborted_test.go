package workload

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func onCondition(action, condition string) string {
	return "podFailurePolicy: {rules: [{action: " + action + ", onPodConditions: [{type: " + condition + "}]}]}"
}

// expectJob compares the status of the Job "web", a second later.
func (l *setLab) expectJob(want string) {
	l.Helper()
	time.Sleep(time.Second)

	s := l.statusOf("Job", "web")
	got := fmt.Sprintf("%s%s: %d active, %d stopping, %d succeeded, %d failed",
		s.State, s.Reason, s.Active, s.Stopping, s.Succeeded, s.Failed)
	if got != want {
		l.Fatalf("the Job is\n%s; want\n%s", got, want)
	}
}

// stopWith does what a node does when a deleted pod has exited.
func (l *setLab) stopWith(p *Pod, code int) {
	l.Helper()
	l.check(l.Pods.Report(l.Context(), p, func(s *PodStatus) {
		s.Outcome, s.Exit = Failed, &Exit{Code: code, Time: time.Now()}
		if code == 0 {
			s.Outcome = Succeeded
		}
	}))
	l.check(l.Pods.Release(l.Context(), p, ""))
}

// putEarlierJob returns the pod of a Job that a leader without Memory.CountsAborted has begun.
func (l *setLab) putEarlierJob(spec string) Pod {
	l.putSet("Job", "web", "suspend: true, "+spec, "v1")
	l.stepDown()

	s := l.statusOf("Job", "web")
	s.Memory.CountsAborted = false
	l.check(l.store.Put(l.Context(), statusPrefix+manifestPrefix+"Job/default/web", encodeTree(s)))
	l.startLeading(FromManifest)
	return l.putSet("Job", "web", spec, "v1")[0]
}

func TestAPodThatIsTakenFromItsJobHasFailed(t *testing.T) {
	scale.Gate(t)

	const (
		failed  = "JobFailedBackoffLimitExceeded: 0 active, 0 stopping, 0 succeeded, 1 failed"
		fatal   = "JobFailedPodFailurePolicy: 0 active, 0 stopping, 0 succeeded, 1 failed"
		retried = "Progressing: 1 active, 0 stopping, 0 succeeded, 0 failed"
	)

	for name, way := range map[string]struct {
		isDisruption bool
		end          func(*setLab, *Pod)
	}{
		"deleted": {false, func(l *setLab, p *Pod) { l.check(l.Pods.Delete(l.Context(), p.Key())) }},
		"forced": {false, func(l *setLab, p *Pod) {
			l.update(func(tx *raftstore.Tx) error { return l.Pods.DeleteWithinTx(tx, p.Key(), 0) })
		}},
		"held": {false, func(l *setLab, p *Pod) {
			l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, p.Key(), true) })
			l.update(func(tx *raftstore.Tx) error { return l.Pods.DeleteWithinTx(tx, p.Key(), time.Second) })
			l.rest()
			l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, p.Key(), false) })
		}},
		"without a leader": {false, func(l *setLab, p *Pod) {
			l.stepDown()
			l.check(l.Pods.Delete(l.Context(), p.Key()))
			l.stopWith(p, 1)
			l.startLeading(FromManifest)
		}},
		"evicted": {true, func(l *setLab, p *Pod) {
			l.update(func(tx *raftstore.Tx) error {
				return l.Pods.DisruptTx(l.Context(), tx, p.Key(), "", time.Second)
			})
		}},
		"drained": {true, func(l *setLab, p *Pod) { l.check(l.Pods.Evict(l.Context(), p.Key(), "")) }},
		"lost":    {true, func(l *setLab, p *Pod) { l.check(l.Pods.Release(l.Context(), p, "")) }},
	} {
		expect := func(l *setLab, p Pod, want string) {
			way.end(l, &p)
			l.rest()
			time.Sleep(time.Minute)
			if pods := l.rest(); len(pods) != l.statusOf("Job", "web").Active {
				l.Errorf("the pods are %s", podNames(pods))
			}
			l.expectJob(want)
		}

		inSetLab(t, name, func(l *setLab) { expect(l, l.putSet("Job", "web", "backoffLimit: 0", "v1")[0], failed) })
		inSetLab(t, name+" in an earlier Job", func(l *setLab) {
			expect(l, l.putEarlierJob("backoffLimit: 0"), retried)
		})

		for action, want := range map[string]string{"Ignore": retried, "FailJob": fatal} {
			if !way.isDisruption {
				want = failed
			}
			inSetLab(t, name+" under "+action, func(l *setLab) {
				spec := "backoffLimit: 0, " + onCondition(action, "DisruptionTarget")
				expect(l, l.putSet("Job", "web", spec, "v1")[0], want)
			})
		}
	}
}

func TestWhenADeletedPodCountsAndIsReplaced(t *testing.T) {
	inSetLab(t, "TerminatingOrFailed", func(l *setLab) {
		p := l.putSet("Job", "web", "", "v1")[0]
		l.check(l.Pods.Delete(l.Context(), p.Key()))
		l.expectJob("Progressing: 0 active, 1 stopping, 0 succeeded, 1 failed")
		time.Sleep(10 * time.Second)
		l.expectJob("Progressing: 1 active, 1 stopping, 0 succeeded, 1 failed")

		// Its node has not heard of the deletion.
		l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) { s.Phase = Succeeded }))
		l.expectJob("Progressing: 1 active, 0 stopping, 0 succeeded, 1 failed")

		l.check(l.Pods.Delete(l.Context(), l.rest()[0].Key()))
		l.rest()
		l.startLeading(FromManifest)
		time.Sleep(15 * time.Second)
		l.expectJob("Progressing: 0 active, 0 stopping, 0 succeeded, 2 failed")
		time.Sleep(3 * time.Second)
		l.expectJob("Progressing: 1 active, 0 stopping, 0 succeeded, 2 failed")
	})

	for code, want := range map[int]string{
		0:  "Complete: 0 active, 0 stopping, 1 succeeded, 0 failed",
		1:  "Progressing: 1 active, 0 stopping, 0 succeeded, 1 failed",
		42: "Progressing: 1 active, 0 stopping, 0 succeeded, 0 failed",
	} {
		inSetLab(t, fmt.Sprint("Failed, with the code ", code), func(l *setLab) {
			p := l.putSet("Job", "web", "completionMode: Indexed, "+
				"podFailurePolicy: {rules: [{action: Ignore, onExitCodes: {operator: In, values: [42]}}]}", "v1")[0]
			l.check(l.Pods.Delete(l.Context(), p.Key()))
			time.Sleep(time.Minute)
			l.expectJob("Progressing: 0 active, 1 stopping, 0 succeeded, 0 failed")

			l.stopWith(&p, code)
			time.Sleep(10 * time.Second)
			l.expectJob(want)
		})
	}

	inSetLab(t, "by its own Job", func(l *setLab) {
		const spec = "podReplacementPolicy: Failed, backoffLimit: 0"
		p := l.putSet("Job", "web", spec, "v1")[0]
		for _, suspend := range []string{", suspend: true", ""} {
			job := yamlToJSON(l, setText("Job", "web", spec+suspend, "v1"))
			l.check(l.Manifests.Put(l.Context(), "Job/default/web", job))
			time.Sleep(time.Second)
		}

		l.expectJob("Progressing: 0 active, 1 stopping, 0 succeeded, 0 failed")
		l.stopWith(&p, 0)
		l.expectJob("Progressing: 1 active, 0 stopping, 0 succeeded, 0 failed")
	})
}

func TestALostPodHasNoExitCodeForItsJob(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		p := l.putSet("Job", "web",
			"podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: NotIn, values: [42]}}]}", "v1")[0]
		l.check(l.Pods.Release(l.Context(), &p, ""))
		l.expectJob("Progressing: 0 active, 0 stopping, 0 succeeded, 1 failed")
	})
}

func TestAPodKnowsTheFailuresOfItsIndex(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		p := l.putSet("Job", "web",
			"completionMode: Indexed, backoffLimitPerIndex: 2, "+onCondition("Ignore", "DisruptionTarget"), "v1")[0]
		expectNext := func(want string) {
			l.Helper()
			l.rest()
			time.Sleep(time.Minute)
			p = podsWith(l.rest(), (*Pod).isActive)[0]
			got := p.Annotations[annotationIndexFailures] + "+" + p.Annotations[annotationIgnoredFailures]
			if got != want {
				l.Fatalf("the pod knows of %s failures; want %s", got, want)
			}
		}

		expectNext("0+")
		l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) { s.Phase = Failed }))
		expectNext("1+")
		l.check(l.Pods.Evict(l.Context(), p.Key(), ""))
		expectNext("1+1")
		l.check(l.Pods.Delete(l.Context(), p.Key()))
		expectNext("2+1")

		l.check(l.Pods.Delete(l.Context(), p.Key()))
		l.rest()
		l.expectJob("JobFailedFailedIndexes: 0 active, 0 stopping, 0 succeeded, 3 failed")
	})
}

func TestACronJobReplacesAJobThatFinalizersHold(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		cron := Set{Kind: CronJob, Schedule: "* * * * *", Concurrency: Replace}
		l.check(l.Sets.Put(l.Context(), "default/cron", cron))
		time.Sleep(70 * time.Second)
		held := l.rest()[0].Owner
		l.check(l.store.Put(l.Context(), schema.Sides+held, []byte(`{"metadata":{"finalizers":["example.com/seen"]}}`)))

		last := held
		for range 2 {
			time.Sleep(time.Minute)
			pods := l.rest()
			if len(pods) != 1 || pods[0].Owner == last {
				l.Fatalf("the pods are %s", podNames(pods))
			}

			last = pods[0].Owner
			l.check(l.store.Get(l.Context(), held))
		}
	})
}

func TestAnIndexedJobShrinks(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		pods := l.putSet("Job", "web", "completionMode: Indexed, completions: 5, parallelism: 5", "v1")
		for _, p := range pods[1:4] {
			l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) { s.Phase = Succeeded }))
		}

		left := l.putSet("Job", "web", "completionMode: Indexed, completions: 2, parallelism: 2", "v1")
		l.expectJob("Progressing: 1 active, 0 stopping, 1 succeeded, 0 failed")
		expectSameJSON(l.T, "the active pods", podNames(podsWith(left, (*Pod).isActive)), podNames(pods[:1]))
	})
}

func TestAnEarlierJobKeepsItsPolicy(t *testing.T) {
	inSetLab(t, "onPodConditions", func(l *setLab) {
		p := l.putEarlierJob("backoffLimit: 0, " + onCondition("Ignore", "PodScheduled"))
		l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) { s.Phase = Failed }))
		l.expectJob("JobFailedBackoffLimitExceeded: 0 active, 0 stopping, 0 succeeded, 1 failed")
	})

	inSetLab(t, "podReplacementPolicy", func(l *setLab) {
		p := l.putEarlierJob("podReplacementPolicy: Failed")
		l.check(l.Pods.Delete(l.Context(), p.Key()))
		l.expectJob("Progressing: 1 active, 1 stopping, 0 succeeded, 0 failed")
	})
}

func TestAJobFromGoCountsAPodThatSucceedsAsItIsDeleted(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		l.check(l.Sets.Put(l.Context(), "default/job", Set{Kind: Job, Pod: Pod{DeleteOnEviction: true}}))
		p := l.rest()[0]

		l.stepDown()
		l.check(l.Pods.Delete(l.Context(), p.Key()))
		l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) { s.Phase = Succeeded }))
		l.startLeading(FromManifest)
		if pods := l.rest(); len(pods) != 0 {
			l.Errorf("the work is done again by %s", podNames(pods))
		}
	})
}

func TestAPodThatOnlyAwaitsItsCountGoesWhenItIsReleased(t *testing.T) {
	inSetLab(t, "", func(l *setLab) {
		p := l.putSet("Job", "web", "", "v1")[0]
		l.stepDown()
		l.update(func(tx *raftstore.Tx) error { return l.Pods.DeleteWithinTx(tx, p.Key(), 0) })

		l.check(l.Pods.ReleaseFromSet(l.Context(), p.Key()))
		if _, err := l.Pods.Get(l.Context(), p.Key()); !errors.Is(err, raftstore.ErrNotFound) {
			l.Errorf("reading the pod: %v; want that it is gone", err)
		}
	})
}

func TestAHeldPodThatIsDeletedByForce(t *testing.T) {
	force := func(l *setLab) Pod {
		p := l.putSet("Deployment", "web", "replicas: 1", "v1")[0]
		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, p.Key(), true) })
		l.update(func(tx *raftstore.Tx) error { return l.Pods.DeleteWithinTx(tx, p.Key(), 0) })
		return p
	}

	inSetLab(t, "has its own exit code", func(l *setLab) {
		p := force(l)
		l.stopWith(&p, 7)
		row, err := l.Pods.Get(l.Context(), p.Key())
		if s := row.Value.Status; err != nil || s.Phase != Failed || s.Exit.Code != 7 {
			l.Errorf("the status is %+v: %v", s, err)
		}
	})

	inSetLab(t, "goes with its hold, although its node is silent", func(l *setLab) {
		p := force(l)
		l.update(func(tx *raftstore.Tx) error { return l.Pods.HoldTx(tx, p.Key(), false) })
		if _, err := l.Pods.Get(l.Context(), p.Key()); !errors.Is(err, raftstore.ErrNotFound) {
			l.Errorf("reading the pod: %v; want that it is gone", err)
		}
	})
}
