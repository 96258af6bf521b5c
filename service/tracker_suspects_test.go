package service

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// trackerOnNodes has the service web, with a pod for each letter on the node of that name.
func trackerOnNodes(t *testing.T, nodes string) *Tracker {
	tr := newTestTracker(t, TrackerConfig{MaxPerSlice: 2})
	must(t, tr.Sync(0))
	must(t, tr.SetService(webService()))

	for i, node := range strings.Split(nodes, "") {
		p := webPod(i)
		p.Node = node
		must(t, tr.SetPod(p))
	}

	return tr
}

func targetNodes(s clusterparts.Service, port string) (nodes []string) {
	targets, _ := s.For(port, false, "", "", clusterparts.ToVIP)
	for _, target := range targets {
		nodes = append(nodes, target.Node)
	}
	slices.Sort(nodes)
	return nodes
}

func wantTargets(t *testing.T, tr *Tracker, want string) {
	t.Helper()
	if got := strings.Join(targetNodes(tr.get(t, "default/web"), ""), ""); got != want {
		t.Errorf("the traffic goes to %q; want %q", got, want)
	}
}

func TestSuspectsAreAvoided(t *testing.T) {
	for name, c := range map[string]struct {
		nodes string
		calls []string
		want  string
	}{
		"one of three":          {"abc", []string{"b"}, "ac"},
		"most pods on one node": {"aaab", []string{"a"}, "b"},
		"the last resort":       {"aa", []string{"a"}, "aa"},
		"an unknown node":       {"ab", []string{"z"}, "ab"},
		"it is back":            {"abc", []string{"b", ""}, "abc"},
		"all":                   {"abcdef", []string{"abcdef"}, "def"},
		"the oldest suspicion":  {"abc", []string{"c", "abc"}, "ab"},
		"the next in turn":      {"abc", []string{"c", "bc", "b"}, "ac"},
	} {
		t.Run(name, func(t *testing.T) {
			tr := trackerOnNodes(t, c.nodes)
			for _, call := range c.calls {
				suspects := strings.Split(call, "")
				tr.SetSuspects(suspects)
				clear(suspects)
			}
			wantTargets(t, tr, c.want)
		})
	}
}

func TestSuspicionIsNewUntilItHasLasted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := trackerOnNodes(t, "abcdef")
		draining := webPod(1)
		draining.Node, draining.Terminating = "b", true
		must(t, tr.SetPod(draining))

		for i, step := range []struct {
			suspects string
			lasts    time.Duration
			wantNew  string
		}{
			{"a", time.Second, "a"},
			{"", 0, ""},
			{"a", time.Second, "a"}, // the first one's timer has passed
			{"ab", time.Second, "b"},
			{"ab", time.Second, ""},
			{"abc", 0, "c"},
			{"", time.Minute, ""},
			{"a", time.Second, "a"},
		} {
			tr.SetSuspects(strings.Split(step.suspects, ""))
			synctest.Sleep(step.lasts)

			got := ""
			for _, sl := range tr.get(t, "default/web").Slices {
				for _, e := range sl.Endpoints {
					if e.NewlySuspected {
						got += e.Node
					}
				}
			}
			if got != step.wantNew {
				t.Errorf("step %d: %q are newly suspected; want %q", i, got, step.wantNew)
			}
		}
	})
}

func TestSuspectReturnsWhenTheOthersGo(t *testing.T) {
	tr := trackerOnNodes(t, "ab")
	tr.SetSuspects([]string{"a"})

	other := webPod(1)
	other.Node, other.Ready = "b", false
	must(t, tr.SetPod(other))
	wantTargets(t, tr, "a")

	other.Ready = true
	must(t, tr.SetPod(other))
	wantTargets(t, tr, "b")

	must(t, tr.DeletePod(other.Key()))
	wantTargets(t, tr, "a")
}

func TestSuspectsAmongTerminatingPods(t *testing.T) {
	tr := trackerOnNodes(t, "ab")
	tr.SetSuspects([]string{"a"})
	for i, node := range []string{"a", "b"} {
		p := webPod(i)
		p.Node, p.Terminating = node, true
		must(t, tr.SetPod(p))
	}
	wantTargets(t, tr, "b")
}

func TestSuspectsInManualSlices(t *testing.T) {
	tr := trackerOnNodes(t, "")
	must(t, tr.SetSlice(clusterparts.EndpointSlice{
		Namespace: "default", Name: "manual", Service: "web", Ports: []clusterparts.EndpointPort{{Port: 80}},
		Endpoints: []clusterparts.Endpoint{
			{Addr: netip.MustParseAddr("10.0.0.1"), Node: "a", Ready: true},
			{Addr: netip.MustParseAddr("10.0.0.2"), Ready: true},
		},
	}))

	tr.SetSuspects([]string{"a", ""})
	if got := targetNodes(tr.get(t, "default/web"), ""); !slices.Equal(got, []string{""}) {
		t.Errorf("the traffic goes to %q", got)
	}
}

func TestSuspectsChangeNoSliceAndNoServiceOfPeers(t *testing.T) {
	tr := trackerOnNodes(t, "abc")
	peers := webService()
	peers.Name, peers.PublishNotReady = "peers", true
	must(t, tr.SetService(peers))

	before, writes := tr.get(t, "default/web"), tr.Stats().SliceWrites
	tr.SetSuspects([]string{"a"})

	if got := targetNodes(before, ""); len(got) != 3 || tr.Stats().SliceWrites != writes {
		t.Errorf("an earlier value has %v, after %d writes of slices", got, tr.Stats().SliceWrites-writes)
	}
	if got := targetNodes(tr.get(t, "default/peers"), ""); len(got) != 3 {
		t.Errorf("a service with PublishNotReady has %v", got)
	}
}

// The oracle is a tracker that gets the same pods, and no suspects.
func TestEachPortKeepsHalfOfItsNodes(t *testing.T) {
	s := webService()
	s.Ports = []clusterparts.ServicePort{{Name: "a", Port: 80, TargetName: "a"}, {Name: "b", Port: 81, TargetName: "b"}}

	for seed := range scale.Seeds(t, 200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		randomNode := func() string { return fmt.Sprint("n", rng.IntN(6)) }

		tr, plain := trackerOnNodes(t, ""), trackerOnNodes(t, "")
		must(t, tr.SetService(s))
		must(t, plain.SetService(s))

		var suspects []string
		for step := range 100 {
			p := webPod(rng.IntN(10))
			p.Node, p.Ready, p.Terminating = randomNode(), rng.IntN(4) > 0, rng.IntN(4) == 0
			p.Ports = []clusterparts.PodPort{{Name: "a", Port: 1}, {Name: "b", Port: 2}}[:rng.IntN(3)]

			changes := Changes{Pods: []clusterparts.Pod{p}, DeletedPods: []string{webPod(rng.IntN(20)).Key()}}
			must(t, tr.Apply(changes))
			must(t, plain.Apply(changes))

			if rng.IntN(3) == 0 {
				suspects = []string{randomNode(), randomNode(), randomNode(), randomNode()}[:rng.IntN(5)]
				tr.SetSuspects(suspects)
			}

			got, all := tr.get(t, s.Key()), plain.get(t, s.Key())
			if len(suspects) == 0 && !reflect.DeepEqual(got, all) {
				t.Fatalf("seed %d, step %d: a suspicion has left a trace", seed, step)
			}

			for _, port := range s.Ports {
				kept, had := slices.Compact(targetNodes(got, port.Name)), slices.Compact(targetNodes(all, port.Name))
				isWronged := func(node string) bool {
					return !slices.Contains(kept, node) && !slices.Contains(suspects, node)
				}
				if 2*len(kept) < len(had) || slices.ContainsFunc(had, isWronged) {
					t.Fatalf("seed %d, step %d: port %s keeps %v of %v; suspects %v",
						seed, step, port.Name, kept, had, suspects)
				}
			}
		}
	}
}
