package netpolicy

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// After incremental updates in any order, a Tracker matches what New builds from the final state: the same decisions
// and plan, and no leaked internal state. Earlier snapshots are unchanged.
func TestTrackerAgainstNew(t *testing.T) {
	scale.Gate(t)

	steps, rebased := 0, 0
	for seed := range scale.Seeds(t, scale.ForRace(25, 10)) {
		g := newGenerator(seed)
		tr, err := NewTracker(TrackerConfig{})
		if err != nil {
			t.Fatal(err)
		}

		spaces := map[string]clusterparts.Namespace{}
		pods := map[string]clusterparts.Pod{}
		nodes := map[string]clusterparts.Node{}
		policies := map[string]NetworkPolicy{}
		cluster := map[string]ClusterPolicy{}
		var clock time.Time
		type snap struct {
			p    *Policies
			text string
		}
		var snaps []snap
		target := rules.Target{Node: pick(g, "", "node1"), Pods: pick(g, nil, nil, []string{"n1/p0", "n2/p1"})}
		moving := newElementIndex(target)
		kernel := kernelSets{}

		var base, overlay *Policies // as in an Enforcer, which overlays its resolved names
		extra := g.resolved()
		for step := range 60 {
			for range 1 + g.IntN(4) {
				switch g.IntN(13) {
				case 0:
					n := g.space(g.namespace())
					spaces[n.Name] = n
					err = tr.SetNamespace(n)
				case 1:
					n := g.namespace()
					if g.chance(30) {
						delete(spaces, n)
						err = tr.DeleteNamespace(n)
					}
				case 2, 3, 4, 5:
					p := g.pod(g.IntN(g.pods))
					pods[p.Key()] = p
					err = tr.SetPod(p)
				case 6:
					k := g.pod(g.IntN(g.pods)).Key()
					delete(pods, k)
					err = tr.DeletePod(k)
				case 7:
					n := g.node(1 + g.IntN(2))
					nodes[n.Name] = n
					if g.chance(40) {
						delete(nodes, n.Name)
						err = tr.DeleteNode(n.Name)
					} else {
						err = tr.SetNode(n)
					}
				case 8:
					p := g.policy(g.IntN(5))
					policies[p.Key()] = p
					err = tr.SetPolicy(p)
				case 9:
					k := g.policy(g.IntN(5)).Key()
					delete(policies, k)
					err = tr.DeletePolicy(k)
				case 10:
					p := g.clusterPolicy(g.IntN(5))
					cluster[p.Key()] = p
					err = tr.SetClusterPolicy(p)
				case 11:
					k := g.clusterPolicy(g.IntN(5)).Key()
					delete(cluster, k)
					err = tr.DeleteClusterPolicy(k)
				case 12:
					clock = clock.Add(time.Second)
					for n := range g.resolved() {
						err = errors.Join(err, tr.Resolved(clock, n.domain, []netip.Addr{n.addr},
							time.Duration(g.IntN(5))*time.Second))
					}
				}

				if err != nil {
					t.Fatal(err)
				}
			}

			now := tr.Policies()
			w := World{
				slices.Collect(maps.Values(spaces)),
				slices.Collect(maps.Values(pods)),
				slices.Collect(maps.Values(nodes)),
			}

			o := Objects{slices.Collect(maps.Values(policies)), slices.Collect(maps.Values(cluster))}
			fresh, err := New(w, o)
			if err != nil {
				t.Fatal(err)
			}

			names := map[domainAddr]bool{}
			for n := range tr.names.entries {
				names[n] = true
			}

			fresh = fresh.withOverlay(nil, names)
			for range 20 {
				f := g.flow()
				a, b := now.Allowed(f), fresh.Allowed(f)
				if a.Allow != b.Allow || a.Egress.String() != b.Egress.String() ||
					a.Ingress.String() != b.Ingress.String() {
					t.Fatalf("seed %d step %d: tracker\n%snew\n%s%s",
						seed, step, now.Explain(f), fresh.Explain(f), describeInput(w, o))
				}
			}

			at := Target{Node: pick(g, "", "node1"), PodPrefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.16/28")}}
			a, b := now.Compile(at), fresh.Compile(at)
			for i := range a.table.Sets {
				del, add := nft.DiffElements(a.table.Sets[i].Elements, b.table.Sets[i].Elements)
				if len(del)+len(add) > 0 {
					t.Fatalf("seed %d step %d: tracker's %s has %v, new's %v\n%s",
						seed, step, a.table.Sets[i].Name, del, add, describeInput(w, o))
				}
			}

			whole := now.withOverlay(nil, extra)
			steps++
			if base != nil {
				if state, ok := snapshotOf(overlay).rebaseDomains(*snapshotOf(base), *snapshotOf(now)); ok {
					rebased++
					have, want := kernelSets{}, kernelSets{}
					_ = have.apply(newElementIndex(target).advanceTo(state))
					_ = want.apply(newElementIndex(target).advanceTo(*snapshotOf(whole)))
					if diff := have.diff(want); diff != "" || state.describeSize() != snapshotOf(whole).describeSize() {
						t.Fatalf("seed %d step %d: rebased: %s, whole: %s; %s\n%s", seed, step, state.describeSize(),
							snapshotOf(whole).describeSize(), diff, describeInput(w, o))
					}
					whole = &Policies{state: &state}
				}
			}

			base, overlay = now, whole
			if step%4 == 0 { // applying deltas must produce the same sets
				seen := now
				if g.chance(20) {
					seen = now.withOverlay([]clusterparts.Pod{g.pod(g.IntN(g.pods))}, nil)
				}

				if err := kernel.apply(moving.advanceTo(*snapshotOf(seen))); err != nil {
					t.Fatalf("seed %d step %d: %v", seed, step, err)
				}

				want := kernelSets{}
				_ = want.apply(newElementIndex(target).advanceTo(*snapshotOf(seen)))
				if diff := kernel.diff(want); diff != "" || moving.total != kernel.len() {
					t.Fatalf("seed %d step %d: %d elements counted, %d there: %s\n%s",
						seed, step, moving.total, kernel.len(), diff, describeInput(w, o))
				}
			}

			if a, b := snapshotOf(now).describeSize(), snapshotOf(fresh).describeSize(); a != b {
				t.Fatalf("seed %d step %d: inside the tracker %s, of new %s", seed, step, a, b)
			}

			if step%10 == 0 {
				snaps = append(snaps, snap{now, now.Compile(Target{}).String()})
			}
		}

		for _, s := range snaps {
			if s.p.Compile(Target{}).String() != s.text {
				t.Fatalf("seed %d: a snapshot changed", seed)
			}
		}
	}

	if rebased < coverageFloor(steps/5) {
		t.Errorf("%d of %d states were rebased", rebased, steps)
	}

	t.Logf("%d of %d states were rebased", rebased, steps)
}

// kernelSets are sets as the kernel has them, changed by deltas.
type kernelSets map[string]map[string]nft.Element

func (k kernelSets) apply(deltas []nft.ElementDelta) error {
	for _, d := range deltas {
		set := k[d.Set.Name]
		if set == nil {
			set = map[string]nft.Element{}
			k[d.Set.Name] = set
		}

		for _, e := range d.Del {
			if have, ok := set[e.Key]; !ok || have != e {
				return fmt.Errorf("%s: deleting %+v, there is %+v", d.Set.Name, e, have)
			}
			delete(set, e.Key)
		}

		for _, e := range d.Add {
			if have, ok := set[e.Key]; ok {
				return fmt.Errorf("%s: adding %+v, there is %+v", d.Set.Name, e, have)
			}
			set[e.Key] = e
		}
	}

	return nil
}

func (k kernelSets) len() (n int) {
	for _, s := range k {
		n += len(s)
	}
	return n
}

func (k kernelSets) diff(want kernelSets) string {
	for name := range want {
		if !maps.Equal(k[name], want[name]) {
			return fmt.Sprintf("%s has %#v, want %#v", name, k[name], want[name])
		}
	}
	return ""
}

// describeSize summarizes the internal sizes and reference counts, which must be equal for snapshots of the same
// objects.
func (s *snapshot) describeSize() string {
	refs := 0
	for _, x := range s.idents.All() {
		refs += x.refs
	}

	for _, x := range s.classes.All() {
		refs += 1000 * x.refs
	}

	for _, x := range s.groups.All() {
		refs += 1000000 * x.refs
	}

	return fmt.Sprintf("%+v, %d addresses, %d ports asked for, %d and %d labels, %d references",
		s.countObjects(), s.addrs.Len(), s.egressPortNames.Len(),
		s.groupIndex.byLabel.Len(), s.policyIndex.byLabel.Len(), refs)
}
