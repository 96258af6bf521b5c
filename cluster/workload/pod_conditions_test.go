package workload

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

const balancerGate = "example.com/registered"

func (l *upgradeLab) getPod(key string) *Pod {
	l.Helper()
	row, err := l.Pods.Get(l.Context(), key)
	l.check(nil, err)
	return &row.Value
}

// reportAsNode writes the fields that the agents of all releases write, without regard to gates.
func (l *upgradeLab) reportAsNode(key string, ready bool, since time.Time) raftstore.Revision {
	l.Helper()
	l.check(l.Pods.Report(l.Context(), l.getPod(key), func(s *PodStatus) {
		s.Phase, s.Ready, s.ReadySince, s.Message = Running, ready, since, ""
	}))
	return l.store.Revision()
}

func TestAPodIsReadyOnlyWhileItsGatesAreOpen(t *testing.T) {
	inUpgradeLab(t, "", "", func(l *upgradeLab) {
		const key = "default/p"
		expect := func(after string, ready, containersReady bool) *Pod {
			l.Helper()
			p := l.getPod(key)
			if p.Status.Ready != ready || p.ForNetwork().Ready != ready ||
				p.Status.ContainersReady() != containersReady {
				l.Fatalf("after %s: %+v", after, p.Status)
			}
			return p
		}

		set := func(gate string, open bool) {
			time.Sleep(time.Second)
			l.check(l.Pods.SetCondition(l.Context(), l.getPod(key), PodCondition{Type: gate, True: open}))
		}

		l.check(l.Pods.Put(l.Context(), key, Pod{ReadinessGates: []string{balancerGate, "second", "Initialized"}}))
		set("second", true)
		l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef(key), Node: "n1"}))

		probed := time.Now().UTC()
		l.reportAsNode(key, true, probed)
		p := expect("the probe", false, true)
		if p.hasBeenReady() || !strings.HasSuffix(p.Status.Message, balancerGate) {
			l.Errorf("behind a closed gate: %+v", p.Status)
		}

		set(balancerGate, true)
		if s := expect("the last gate", true, true).Status; !s.ReadySince.Equal(time.Now()) || s.Message != "" {
			l.Errorf("with open gates: %+v", s)
		}
		if before := l.store.Revision(); l.reportAsNode(key, true, probed) != before {
			l.Error("the same report has changed the row")
		}

		set("second", false)
		if s := expect("closing a gate", false, true).Status; s.ReadyFor != time.Second {
			l.Errorf("it was ready for %v", s.ReadyFor)
		}

		l.reportAsNode(key, false, probed)
		set("second", true)
		expect("a failed probe", false, false)
		l.reportAsNode(key, true, time.Now())
		before := expect("the next probe", true, true)

		_, err := l.Pods.SetCondition(l.Context(), before, PodCondition{Type: "other"})
		if !slices.Equal(listFaultPaths(err), []string{"status.conditions"}) {
			l.Errorf("a condition without a gate: %v", err)
		}

		l.check(l.Pods.Release(l.Context(), before, "its node is lost"))
		_, err = l.Pods.SetCondition(l.Context(), before, PodCondition{Type: balancerGate, True: true})
		if p := expect("a move", false, false); !errors.Is(err, ErrMoved) || len(p.ClosedReadinessGates()) != 2 {
			l.Errorf("after a move: %v, %+v", err, p.Status)
		}
	})
}

func TestAPodThatAnEarlierServerHasMovedIsNotReadyBeforeItStarts(t *testing.T) {
	inUpgradeLab(t, "", "", func(l *upgradeLab) {
		const key = "default/p"
		l.check(l.Pods.Put(l.Context(), key, Pod{ReadinessGates: []string{balancerGate}}))
		l.check(l.Pods.raw.Update(l.Context(), key, func(p *Pod) error {
			p.Status.AwaitsGates = true // left from the last placement
			return nil
		}))

		l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef(key), Node: "n1"}))
		l.check(l.Pods.SetCondition(l.Context(), l.getPod(key), PodCondition{Type: balancerGate, True: true}))
		if s := l.getPod(key).Status; s.ContainersReady() {
			l.Errorf("before the node's first report: %+v", s)
		}
	})
}

func TestGatesOfAStoredManifestHoldOnlyItsNewPods(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		data := yamlToJSON(l, manifestText("Deployment", "", "readinessGates: [{conditionType: "+balancerGate+"}]", ""))
		l.leadWith(readAsThird)
		l.check(l.rows.Put(l.Context(), "Deployment/default/web", data))
		pods := l.settle()

		l.leadWith(FromManifest)
		l.check(l.rows.Put(l.Context(), "Deployment/default/web", data))
		l.expectKept("the upgrade", pods)

		l.check(l.Pods.Delete(l.Context(), pods[0].Key()))
		time.Sleep(time.Second)
		all, err := l.rows.Pods(l.Context(), "Deployment/default/web")
		if err != nil || len(all) != 2 || !slices.Equal(all[1].ReadinessGates, []string{balancerGate}) {
			l.Errorf("the old pod and its replacement: %+v, %v", all, err)
		}
	})
}

func TestFaultsInLearntFieldsRefuseOnlyWrites(t *testing.T) {
	for path, text := range map[string]string{
		"readinessGates[0]": manifestText("Deployment", "", "readinessGates: [{conditionType: 'a b'}]", ""),
		"containers[0].volumeMounts[0].bindMountOptions": manifestText("Deployment", "", "volumes: [{name: v}]",
			"volumeMounts: [{name: v, mountPath: /v, bindMountOptions: [noexec]}]"),
	} {
		inUpgradeLab(t, path, "", func(l *upgradeLab) {
			s, err := FromManifest(yamlToJSON(l, text))
			if err != nil || len(s.Unread) == 0 {
				l.Errorf("as a stored row: %v, %v", s.Unread, err)
			}

			_, err = l.Manifests.Put(l.Context(), "Deployment/default/web", yamlToJSON(l, text))
			if !slices.Equal(listFaultPaths(err), []string{"spec.template.spec." + path}) {
				l.Errorf("as a new row: %v", err)
			}
		})
	}
}
