package membership

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// viewInput is one update, record or intent for a boot.
type viewInput struct {
	wire   string
	update *nodeUpdate
	rec    *attributeRecord
	in     *intent
}

// expectedMember is the oracle: it computes a member's final state naively from all inputs.
func expectedMember(name string, said []viewInput) (m Member, ok bool) {
	type known struct {
		news nodeUpdate
		gen  uint32
		rev  uint64
		rec  attributeRecord
		in   intent
	}

	boots := map[string]*known{}
	for _, s := range said {
		if n, _, _ := splitWireName(s.wire); n != name {
			continue
		}

		k := boots[s.wire]
		if k == nil {
			k = &known{}
			boots[s.wire] = k
		}

		switch {
		case s.update != nil:
			goodbye := s.update.swim == swimDown && (k.news.leftGracefully || s.update.leftGracefully)
			k.news = *s.update
			k.news.leftGracefully = goodbye
			k.gen, k.rev = max(k.gen, s.update.meta.gen), max(k.rev, s.update.meta.rev)
		case s.rec != nil && s.rec.rev > k.rec.rev:
			k.rec = *s.rec
		case s.in != nil && s.in.overrides(k.in.kind, k.in.seq):
			k.in = *s.in
		}
	}

	best := ""
	for w, k := range boots {
		shows := k.news.swim != swimUnknown || k.in.kind != intentNone
		if shows && (best == "" || k.gen > boots[best].gen || k.gen == boots[best].gen && w > best) {
			best = w
		}
	}

	if best == "" {
		return Member{}, false
	}

	k := boots[best]
	a, _ := decodeAttributes(k.rec.raw)
	_, id, _ := splitWireName(best)

	m = Member{Name: name, Boot: id, Addr: k.news.addr, Revision: k.rec.rev, Attributes: a, Stale: k.rev > k.rec.rev}
	switch {
	case k.in.kind == intentLeave || k.in.kind == intentForget:
		m.State = Left
	case k.in.kind == intentStop:
		m.State = Stopped
	case k.news.swim == swimDown && k.news.leftGracefully:
		m.State = Stopped
	case k.news.swim == swimDown:
		m.State = Failed
	case k.news.suspect:
		m.State = Suspect
	default:
		m.State = Alive
	}

	return m, true
}

// randomInputs returns random inputs, with each boot's updates ordered by attribute revision.
func randomInputs(r *rand.Rand) (said []viewInput) {
	for n := range 3 {
		for b := range 1 + r.IntN(3) {
			wire := wireName(fmt.Sprintf("n%d", n), fmt.Sprintf("%016d", b+r.IntN(2)*10))
			last := uint64(0)
			for range r.IntN(8) {
				raw := func(rev uint64) []byte { return fmt.Appendf(nil, `{"taints":["%s-%d"]}`, wire, rev) }
				switch r.IntN(4) {
				case 0, 1:
					last += uint64(r.IntN(3))
					x := nodeUpdate{
						swim: swimState(1 + r.IntN(2)),
						addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(n), byte(b), 1}), 1),
						meta: nodeMeta{gen: uint32(r.IntN(2)), rev: last, hash: hashAttributes(raw(last))},
					}
					if x.swim == swimUp {
						x.suspectChanged, x.suspect = true, r.IntN(3) == 0
					} else {
						x.leftGracefully = r.IntN(3) == 0
					}

					said = append(said, viewInput{wire: wire, update: &x})
				case 2:
					rev := uint64(1 + r.IntN(5))
					said = append(said, viewInput{wire: wire, rec: &attributeRecord{wire, rev, raw(rev)}})
				case 3:
					said = append(said, viewInput{
						wire: wire,
						in:   &intent{wire, intentKind(r.IntN(4)), uint64(1 + r.IntN(3)), 0, nil},
					})
				}
			}
		}
	}

	return said
}

// shuffle interleaves boots, attributes and intents and duplicates some inputs. Each boot's updates stay in order.
func shuffle(r *rand.Rand, said []viewInput) (mixed []viewInput) {
	byBoot := map[string][]viewInput{}
	var free []viewInput
	for _, s := range said {
		if s.update != nil {
			byBoot[s.wire] = append(byBoot[s.wire], s)
		} else {
			free = append(free, s)
			if r.IntN(3) == 0 {
				free = append(free, s)
			}
		}
	}

	for len(byBoot) > 0 || len(free) > 0 {
		wires := make([]string, 0, len(byBoot))
		for w := range maps.Keys(byBoot) {
			wires = append(wires, w)
		}

		if k := r.IntN(len(wires) + 1); k < len(wires) {
			w := wires[k]
			mixed = append(mixed, byBoot[w][0])
			byBoot[w] = byBoot[w][1:]
			if len(byBoot[w]) == 0 {
				delete(byBoot, w)
			}
		} else if len(free) > 0 {
			k := r.IntN(len(free))
			mixed = append(mixed, free[k])
			free = append(free[:k], free[k+1:]...)
		}
	}

	return mixed
}

// TestView compares the view with an oracle for any order of inputs. A unit of scale costs 0.1 ms.
func TestView(t *testing.T) {
	for seed := range scale.Seeds(t, 3000) {
		r := rand.New(rand.NewPCG(seed, 1))
		said := randomInputs(r)
		for range 3 {
			now := time.UnixMilli(1_000_000_000)
			v := newView("self~0000000000000000", 24*time.Hour)

			v.flaps = nil // the oracle has no flap damping; see TestFlapping
			replay := map[string]*Member{}
			look := func(name string) {
				if c, ok := v.refreshMember(name, now); ok {
					if reflect.DeepEqual(replay[name], c.member) {
						t.Fatalf("seed %d: %s changed to what it was", seed, name)
					}
					replay[name] = c.member
					if c.deleted {
						delete(replay, name)
					}
				}
			}

			for _, s := range shuffle(r, said) {
				now = now.Add(time.Millisecond)
				switch {
				case s.update != nil:
					v.applyNodeUpdate(s.wire, *s.update, now)
				case s.rec != nil:
					v.applyAttributes(*s.rec, now)
				default:
					v.applyIntent(*s.in, now)
				}

				name, _, _ := splitWireName(s.wire)
				look(name)
			}

			now = now.Add(attributesWait)
			for n := range 3 {
				name := fmt.Sprintf("n%d", n)
				look(name)
				got, had := v.members[name]

				want, has := expectedMember(name, said)
				if had {
					want.Since = got.Since
				}
				if had != has || had && !reflect.DeepEqual(*got, want) || !reflect.DeepEqual(replay[name], got) {
					t.Fatalf("seed %d: %s is\n%+v (%v), want\n%+v (%v)\nreplay %+v",
						seed, name, got, had, want, has, replay[name])
				}
			}

			if len(v.awaitingAttrs) != 0 {
				t.Fatalf("seed %d: %d still held back", seed, len(v.awaitingAttrs))
			}
		}
	}
}

// A member whose clock went back regains its name, even if it never learns of the boot that the others know. A previous
// boot that memberlist has not yet declared dead does not regain it.
func TestClockWentBack(t *testing.T) {
	now := time.UnixMilli(1_000_000_000)
	early, late := wireName("n1", newBoot(now)), wireName("n1", newBoot(now.Add(time.Hour)))
	for _, said := range []struct {
		what string
		news nodeUpdate
		in   intent
	}{
		{"failed", nodeUpdate{swim: swimDown, meta: nodeMeta{gen: 3}}, intent{}},
		{"left", nodeUpdate{swim: swimDown, meta: nodeMeta{gen: 3}, leftGracefully: true}, intent{late, intentLeave, 1, 0, nil}},
		{"left long ago", nodeUpdate{}, intent{late, intentLeave, 1, time.Hour, nil}},
	} {
		v := newView("self~0000000000000000", 24*time.Hour)
		v.applyNodeUpdate(late, said.news, now)
		if said.in.wire != "" {
			v.applyIntent(said.in, now)
		}

		v.applyNodeUpdate(early, nodeUpdate{swim: swimUp}, now)
		v.refreshMember("n1", now)
		for d := time.Duration(0); d < time.Minute; d += time.Second {
			for _, name := range v.reapExpired(now.Add(d)) {
				v.refreshMember(name, now.Add(d))
			}
			if is, want := v.members["n1"].State == Alive, d > conflictAfter; is != want {
				t.Fatalf("%s: after %v it is %v", said.what, d, v.members["n1"].State)
			}
		}
	}
}

// Departed members are reaped, and are not relearned from a member that reaps later.
func TestReap(t *testing.T) {
	const reap = time.Hour
	t0 := time.UnixMilli(1_000_000_000)
	wire := wireName("n1", testBoot)
	a, b := newView("a~0000000000000000", reap), newView("b~0000000000000000", reap)
	leave := intent{wire, intentLeave, 1, 0, nil}
	a.applyIntent(leave, t0)
	b.applyIntent(leave, t0.Add(20*time.Second)) // b receives the intent late
	a.refreshMember("n1", t0)

	teach := func(from, to *view, now time.Time) {
		if _, err := decodePushPull(from.encodePushPull(now, true), func(m any) {
			if i, ok := m.(intent); ok {
				to.applyIntent(i, now)
			}
		}); err != nil {
			t.Fatal(err)
		}
	}

	for now := t0; now.Before(t0.Add(3 * reap)); now = now.Add(10 * time.Second) {
		for _, n := range a.reapExpired(now) {
			if c, ok := a.refreshMember(n, now); ok && c.deleted && now.Sub(t0) < reap {
				t.Fatalf("forgotten after %v", now.Sub(t0))
			}
		}

		b.reapExpired(now)
		teach(a, b, now)
		teach(b, a, now)
		if d := now.Sub(t0); d > reap+time.Minute && len(a.boots)+len(b.boots) > 0 {
			t.Fatalf("after %v: %d and %d boots", d, len(a.boots), len(b.boots))
		}
	}

	if len(a.members) != 0 {
		t.Error("still shown")
	}
}

// A flood of names that memberlist does not know is bounded.
func TestUnknownBootsBounded(t *testing.T) {
	now := time.UnixMilli(1_000_000_000)
	v := newView("self~0000000000000000", time.Hour)
	for i := range 100_000 {
		v.applyAttributes(attributeRecord{wireName(fmt.Sprintf("n%d", i), testBoot), 1, nil}, now)
		if i%500 == 0 {
			v.reapExpired(now)
		}
	}

	if len(v.boots) > maxUnknownBoots {
		t.Errorf("%d boots", len(v.boots))
	}

	v.reapExpired(now.Add(2 * unknownBootTTL))
	if len(v.boots) != 0 || len(v.bootsByName) != 0 {
		t.Errorf("%d boots, %d names stay", len(v.boots), len(v.bootsByName))
	}
}

// An offer of a wildcard is refused from the user, and reported from a peer.
func TestWildcardOffer(t *testing.T) {
	for _, addr := range []string{"0.0.0.0:7000", "[::]:7000", "[::ffff:0.0.0.0]:7000"} {
		v, now, wire := newView("self~0000000000000000", time.Hour), time.Now(), "peer~0000000000000000"
		v.applyNodeUpdate(wire, nodeUpdate{swim: swimUp}, now)
		v.applyAttributes(attributeRecord{wire, 1, []byte(`{"offers":{"store":"` + addr + `"}}`)}, now)
		change, _ := v.refreshMember("peer", now)
		var fe *clusterparts.FieldError
		a := change.member.Attributes
		if a.Offers["store"].String() != addr || !errors.As(a.Validate(), &fe) || fe.Path != "Offers[store]" {
			t.Errorf("%s: %+v, %v", addr, a, a.Validate())
		}
	}
}
