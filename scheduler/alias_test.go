package scheduler

import (
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func sampleTerms() []NodeTerm {
	return []NodeTerm{{
		Labels: []clusterparts.Requirement{{Key: "zone", Operator: clusterparts.OpIn, Values: []string{"a"}}},
		Names:  []clusterparts.Requirement{{Key: "metadata.name", Operator: clusterparts.OpIn, Values: []string{"n"}}},
	}}
}

func sampleSelector(t *testing.T) *clusterparts.Selector {
	selector, err := clusterparts.ParseSelector("app=web")
	must(t, err)
	return selector
}

func samplePodWithTerms(t *testing.T) Pod {
	term := PodTerm{
		Selector: sampleSelector(t), NamespaceSelector: sampleSelector(t),
		Namespaces: []string{"d"}, TopologyKey: "zone",
	}

	return Pod{
		Namespace: "d", Name: "p", Requests: Resources{"cpu": 1},
		Tolerations:  []Toleration{{Key: "k", Operator: OpExists, Effect: NoExecute, Seconds: new(int64(1))}},
		NodeAffinity: sampleTerms(), PreferNodes: []PreferredNodes{{1, sampleTerms()[0]}},
		PodAffinity: []PodTerm{term}, PodAntiAffinity: []PodTerm{term}, PreferPods: []PreferredPods{{1, term}},
		Spread: []Spread{{MaxSkew: 1, TopologyKey: "zone", Selector: sampleSelector(t)}},
	}
}

func wantUnshared(t *testing.T, s *State, value any) {
	t.Helper()
	if paths := aliastest.Shared(s, value); len(paths) > 0 {
		t.Errorf("the State shares %v of a %T", paths, value)
	}
}

func checkSetter[T any](t *testing.T, seed uint64, set func(*State, T) error, sample T) {
	t.Helper()
	value := aliastest.Fill(sample, seed, func(v T) error { return set(newTestState(t), v) })

	s := newTestState(t)
	must(t, set(s, value))
	wantUnshared(t, s, value)
}

func TestStateKeepsNothingOfItsArguments(t *testing.T) {
	for seed := range scale.Seeds(t, 20) {
		checkSetter(t, seed, (*State).SetPod, samplePodWithTerms(t))
		checkSetter(t, seed, (*State).SetNode, Node{Name: "n", Taints: []Taint{{Key: "k", Effect: NoSchedule}}})
		checkSetter(t, seed, (*State).SetNamespace, clusterparts.Namespace{Name: "d"})
		checkSetter(t, seed, (*State).SetGang, Gang{Namespace: "d", Name: "g", Min: 1})
		checkSetter(t, seed, (*State).SetQuota, Quota{Namespace: "d", Name: "q"})
		checkSetter(t, seed, (*State).SetBudget, Budget{Namespace: "d", Name: "b", Selector: sampleSelector(t)})
		checkSetter(t, seed, (*State).SetVolume, Volume{Name: "v", Nodes: sampleTerms()})
		checkSetter(t, seed, (*State).SetClaim, Claim{Namespace: "d", Name: "c", Selector: sampleSelector(t)})
		checkSetter(t, seed, (*State).SetStorageClass, StorageClass{Name: "c", Nodes: sampleTerms()})
	}

	cfg := Config{Profiles: map[string]Objective{"p": Balanced}}
	cfg = aliastest.Fill(cfg, 1, func(cfg Config) error { return cfg.defaultAndValidate() })
	s, err := New(cfg)
	must(t, err)
	wantUnshared(t, s, cfg)
}

func TestEditedPodTakesEffectWhenItIsSetAgain(t *testing.T) {
	s, pod := newTestState(t), samplePodWithTerms(t)
	must(t, s.SetPod(pod))
	before, _ := s.Pod(pod.Ref())
	wantUnshared(t, s, before)

	pod.NodeAffinity[0].Names[0].Values[0] = "other"
	if got, _ := s.Pod(pod.Ref()); !reflect.DeepEqual(got, before) {
		t.Errorf("the edit has changed the State's pod to %+v", got)
	}

	must(t, s.SetPod(pod))
	if got, _ := s.Pod(pod.Ref()); !reflect.DeepEqual(got.NodeAffinity, pod.NodeAffinity) {
		t.Errorf("the affinity is %+v after it was set again", got.NodeAffinity)
	}
}
