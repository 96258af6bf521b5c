package membership

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// A member's coordinate stays encodable for any ack payload, and a malformed payload does not change it.
func FuzzCoordinate(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte{0, 1, 2, 3, 4})
	f.Add(newCoordinateMap("a").ownCoordinate().appendEncoded(nil))
	f.Add(compactCoordinate{
		vec:      [coordinateDims]int32{-1_000_000, 1_000_000, 7},
		height:   1_000_000,
		relError: 1,
	}.appendEncoded(nil))

	f.Add([]byte{1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		m := newCoordinateMap("a")
		before := m.ownCoordinate()

		coord, ok := decodeCoordinate(b)
		if again, ok2 := decodeCoordinate(append(coord.appendEncoded(nil), 1, 2, 3)); ok && (!ok2 || again != coord) {
			t.Fatalf("%+v, then %+v", coord, again)
		}

		for range 10 {
			m.observeAck("b", time.Millisecond, b)
		}

		own := m.ownCoordinate()
		if again, ok2 := decodeCoordinate(own.appendEncoded(nil)); !ok2 || again != own {
			t.Errorf("%+v cannot be told", own)
		}

		if !ok && own != before {
			t.Errorf("moved from %+v to %+v", before, own)
		}
	})
}

// Distance prefers a recent measurement, then coordinates, then an old measurement.
func TestDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newCoordinateMap("a")
		check := func(what, b string, want time.Duration, known bool) {
			t.Helper()
			d, ok := m.estimateRTT("a", b)
			back, _ := m.estimateRTT(b, "a")
			if ok != known || d != back || d < want*9/10 || d > want*11/10 {
				t.Errorf("%s: %v (%v), %v back, want about %v", what, d, ok, back, want)
			}
		}

		check("nothing known", "b", 0, false)
		m.observeAck("old", 40*time.Millisecond, nil) // an older version that sends no coordinates
		check("measured", "old", 40*time.Millisecond, true)
		if m.ownCoordinate() != newCoordinateMap("a").ownCoordinate() {
			t.Error("moved by who has no place")
		}

		at := func(ms int32) compactCoordinate {
			return compactCoordinate{
				vec:      [coordinateDims]int32{ms * int32(time.Millisecond/coordinateUnit)},
				relError: 1,
			}
		}

		for range 100 {
			m.observeAck("b", 20*time.Millisecond, at(0).appendEncoded(nil))
			m.observeAck("c", 30*time.Millisecond, at(50).appendEncoded(nil))
		}

		m.applyReport("d", at(100))
		check("told", "d", 80*time.Millisecond, true)
		if d, ok := m.estimateRTT("c", "d"); d != 50*time.Millisecond || !ok {
			t.Errorf("between others: %v (%v)", d, ok)
		}

		m.applyReport("b", compactCoordinate{vec: at(900).vec, relError: 1})
		m.observeAck("d", 70*time.Millisecond, nil)
		check("told and measured", "d", 70*time.Millisecond, true)

		time.Sleep(measurementTTL)
		check("by its own word", "b", 20*time.Millisecond, true)
		check("told and measured, long ago", "d", 80*time.Millisecond, true)
		check("measured long ago", "old", 40*time.Millisecond, true)
		m.forgetMember("b")
		check("forgotten", "b", 0, false)
	})
}

// With hosts in three regions, a new member knows its nearest members once 10 of 30 have responded.
func TestNewMemberFindsNeighbours(t *testing.T) {
	const n, probes, runs = 30, 10, 100
	regions := [3][3]int{{0, 30, 80}, {30, 0, 65}, {80, 65, 0}}

	apart := func(i, j int) time.Duration { return time.Duration(1+regions[i%3][j%3]) * time.Millisecond }
	r := rand.New(rand.NewPCG(1, 1))
	ask := func(x *coordinateMap, i, j int, other *coordinateMap) {
		x.observeAck(strconv.Itoa(j), apart(i, j)+time.Duration(r.IntN(2000))*time.Microsecond,
			other.ownCoordinate().appendEncoded(nil))
	}

	old := make([]*coordinateMap, n)
	settle := func() {
		for i := range old {
			old[i] = newCoordinateMap(strconv.Itoa(i))
		}

		for range 150 {
			for i, x := range old {
				if j := r.IntN(n); j != i {
					ask(x, i, j, old[j])
				}
			}
		}
	}

	wrong := 0
	for run := range runs {
		// Vivaldi starts in random directions, and about one cluster in a thousand settles badly.
		if run%4 == 0 {
			settle()
		}

		late := newCoordinateMap(strconv.Itoa(n))
		for i, x := range old {
			late.applyReport(strconv.Itoa(i), x.ownCoordinate())
		}

		for _, j := range r.Perm(n)[:probes] {
			ask(late, n, j, old[j])
		}

		others := r.Perm(n)
		slices.SortFunc(others, func(a, b int) int {
			x, _ := late.estimateRTT(late.self, strconv.Itoa(a))
			y, _ := late.estimateRTT(late.self, strconv.Itoa(b))
			return cmp.Compare(x, y)
		})

		if slices.ContainsFunc(others[:n/3-1], func(i int) bool { return i%3 != n%3 }) {
			wrong++
		}
	}

	t.Logf("%d of %d are wrong", wrong, runs)
	if wrong > runs/10 {
		t.Error("too many")
	}
}
