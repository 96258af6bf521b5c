package workload

import (
	"encoding/json"
	"testing"
)

func podWithLimits(t *testing.T, ofPod, ofContainer string) Pod {
	t.Helper()
	p, _, err := PodFromManifest(yamlToJSON(t, "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {resources: "+
		"{limits: {"+ofPod+"}}, containers: [{name: c, image: i, resources: {limits: {"+ofContainer+"}}}]}}"))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestAPodsOwnLimitRaisesNoContainersLimit(t *testing.T) {
	for _, c := range []struct {
		ofPod, ofContainer string
		want               int64
	}{
		{"memory: 64Gi", "memory: 1Mi", 1 << 20},
		{"memory: 1Mi", "", 1 << 20},
		{"memory: 1Mi", "memory: 0", 1 << 20},
		{"memory: 0", "memory: 1Mi", 1 << 20},
	} {
		if got := podWithLimits(t, c.ofPod, c.ofContainer).Limits["memory"]; got != c.want {
			t.Errorf("%+v: the limit is %d", c, got)
		}
	}
}

func TestALowerReadingOfLimitsReplacesNoPod(t *testing.T) {
	released := map[string]int64{"memory": 1 << 30}

	inUpgradeLab(t, "a set", manifestPrefix, func(l *upgradeLab) {
		put := func(read readFunc, limit string) []Pod {
			s, err := read(yamlToJSON(l, manifestText("Deployment", "", "resources: {limits: {memory: 1Gi}}",
				"image: web, resources: {limits: {memory: "+limit+"}, requests: {memory: 1Mi}}")))
			l.check(nil, err)
			l.check(l.Sets.Put(l.Context(), "default/web", s))
			return l.settle()
		}

		l.leadWith(FromManifest)
		pods := put(func(data json.RawMessage) (Set, error) {
			s, err := readAsThird(data)
			s.Pod.Limits = released
			return s, err
		}, "1Mi")

		put(FromManifest, "1Mi")
		l.expectKept("the same manifest", pods)

		put(FromManifest, "2Mi")
		if p := l.expectReplaced("another limit", pods)[0]; p.Limits["memory"] != 2<<20 {
			l.Errorf("the limits are %v", p.Limits)
		}
	})

	inUpgradeLab(t, "a pod", "", func(l *upgradeLab) {
		put := func(p Pod) uint64 {
			l.check(l.Pods.Put(l.Context(), "default/p", p))
			return l.settle()[0].Status.Placement
		}

		present := podWithLimits(l.T, "memory: 1Gi", "memory: 1Mi")
		earlier := present
		earlier.Limits, earlier.converted = released, nil
		if put(earlier) != put(present) {
			l.Error("the pod has moved")
		}
	})
}
