package watchtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Feeder is a [Source] of any type.
type Feeder interface {
	Set(i, n int)
	Delete(i int)
	Lose(i int)
	Reset()
	Sync()
	Unsync()
	Fail(err error)
}

// Consuming is a part under test that follows sources. The part and its sources start empty. The function that creates
// it closes its resources with t.Cleanup.
type Consuming struct {
	Sources []Feeder
	Follow  func(ctx context.Context) error        // follows the Watch of all sources
	Has     func(source, i int) (n int, have bool) // whether the part has key i of a source, and with which n
	// Whether the part has a complete snapshot; nil: it does not report that.
	Synced func() bool
	Bad    int // Set(i, Bad) makes a value that the part refuses; 0: none
}

type expectedValues map[[2]int]int // source and thing to n

func (c *Consuming) setValue(w expectedValues, source, i, n int) {
	w[[2]int{source, i}] = n
	c.Sources[source].Set(i, n)
}

func (c *Consuming) deleteValue(w expectedValues, source, i int) {
	delete(w, [2]int{source, i})
	c.Sources[source].Delete(i)
}

func (c *Consuming) syncSources() {
	for _, s := range c.Sources {
		s.Sync()
	}
}

// describeMismatch describes how the part's values differ from w.
func (c *Consuming) describeMismatch(w expectedValues) string {
	for s := range c.Sources {
		for i := range keyCount {
			n, have := c.Has(s, i)
			if wn, ok := w[[2]int{s, i}]; ok != have || ok && n != wn {
				return fmt.Sprintf("thing %d of source %d: has %v %d, want %v %d", i, s, have, n, ok, wn)
			}
		}
	}
	return ""
}

// awaitValues waits until the part has exactly the expected values.
func (c *Consuming) awaitValues(t *testing.T, w expectedValues) {
	t.Helper()
	pollUntil(t, func() string { return c.describeMismatch(w) })
}

// pollUntil waits until wrong finds nothing wrong.
func pollUntil(t *testing.T, wrong func() string) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		why := wrong()
		if why == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("still: %s", why)
		}
		time.Sleep(time.Millisecond)
	}
}

// followCall is one call of Follow.
type followCall struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

func (c *Consuming) startFollow(t *testing.T) *followCall {
	ctx, cancel := context.WithCancel(context.Background())
	f := &followCall{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(f.done)
		f.err = c.Follow(ctx)
	}()
	t.Cleanup(func() { f.cancel(); <-f.done })
	return f
}

// awaitReturn waits for the end of Follow.
func (f *followCall) awaitReturn(t *testing.T) error {
	t.Helper()
	select {
	case <-f.done:
		return f.err
	case <-time.After(waitTimeout):
		t.Fatal("Follow does not return")
		return nil
	}
}

// cancelAndCheck ends ctx: Follow returns nil.
func (f *followCall) cancelAndCheck(t *testing.T) {
	t.Helper()
	f.cancel()
	if err := f.awaitReturn(t); err != nil {
		t.Errorf("when ctx ended Follow returned %v", err)
	}
}

// Consumer tests a consumer in real time.
func Consumer(t *testing.T, new func(t *testing.T) Consuming) {
	runConsumerSuite(t, new, func(t *testing.T, body func(*testing.T)) { body(t) })
}

// ConsumerVirtual tests a consumer in the virtual time of synctest bubbles.
func ConsumerVirtual(t *testing.T, new func(t *testing.T) Consuming) {
	runConsumerSuite(t, new, synctest.Test)
}

func runConsumerSuite(t *testing.T, new func(t *testing.T) Consuming, in func(*testing.T, func(*testing.T))) {
	for _, test := range []struct {
		name string
		run  func(*testing.T, Consuming)
	}{
		{"takes what comes", testAppliesChanges},
		{"Synced is held back until all inputs are synced", testSyncedWaitsForAllSources},
		{"nothing is removed before all inputs are synced", testNoDeleteBeforeSynced},
		{"following again repairs", testFollowAgainRepairs},
		{"a fault ends Follow and is named", testSourceErrorEndsFollow},
		{"a refused value stops nothing", testRejectedValueStopsNothing},
		{"a Reset of one source keeps the others", testResetKeepsValues},
		{"random changes and faults", testRandomFaults},
	} {
		t.Run(test.name, func(t *testing.T) {
			in(t, func(t *testing.T) {
				leak.Check(t)
				test.run(t, new(t))
			})
		})
	}
}

func testAppliesChanges(t *testing.T, c Consuming) {
	w := expectedValues{}
	for s := range c.Sources {
		for i := range 3 {
			c.setValue(w, s, i, i+1)
		}
	}

	f := c.startFollow(t)
	c.syncSources()
	c.awaitValues(t, w)

	for s := range c.Sources {
		c.setValue(w, s, 0, 100)
		c.deleteValue(w, s, 1)
		c.setValue(w, s, 5, 7)
	}

	c.syncSources()
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
	if why := c.describeMismatch(w); why != "" {
		t.Errorf("after Follow: %s", why)
	}
}

func testSyncedWaitsForAllSources(t *testing.T, c Consuming) {
	if c.Synced == nil {
		t.Skip("it does not say whether it is synced")
	}

	w := expectedValues{}
	for s := range c.Sources {
		c.setValue(w, s, 0, 1)
	}

	f := c.startFollow(t)
	for _, s := range c.Sources {
		time.Sleep(10 * time.Millisecond) // a wrong Synced would be there by now, or the test is the weaker
		if c.Synced() {
			t.Fatal("synced before all its inputs")
		}
		s.Sync()
	}

	pollUntil(t, func() string {
		if !c.Synced() {
			return "not synced"
		}
		return ""
	})

	c.awaitValues(t, w)
	f.cancelAndCheck(t)
}

func testNoDeleteBeforeSynced(t *testing.T, c Consuming) {
	w := expectedValues{}
	for s := range c.Sources {
		for i := range 3 {
			c.setValue(w, s, i, i+1)
		}
	}

	f := c.startFollow(t)
	c.syncSources()
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
	late := len(c.Sources) - 1
	c.Sources[late].Unsync()

	for s := range c.Sources {
		c.Sources[s].Delete(0) // gone while nobody followed: missing in the snapshot
	}

	f = c.startFollow(t)
	for s := range c.Sources[:late] {
		c.setValue(w, s, 4, 9)
		c.Sources[s].Delete(1) // gone while the last one is unsynced: a Delete
	}

	c.awaitValues(t, w) // the new ones come, and nothing goes
	time.Sleep(10 * time.Millisecond)
	if why := c.describeMismatch(w); why != "" {
		t.Errorf("before all are synced: %s", why)
	}

	for s := range c.Sources {
		delete(w, [2]int{s, 0})
		if s < late {
			delete(w, [2]int{s, 1})
		}
	}

	c.syncSources()
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
}

func testFollowAgainRepairs(t *testing.T, c Consuming) {
	w := expectedValues{}
	for s := range c.Sources {
		for i := range 5 {
			c.setValue(w, s, i, i+1)
		}
	}

	c.syncSources()
	for round := range 4 {
		f := c.startFollow(t)
		c.awaitValues(t, w)
		if round%2 == 0 {
			f.cancelAndCheck(t)
		} else {
			lost := errors.New("lost")
			c.Sources[round%len(c.Sources)].Fail(lost)
			if err := f.awaitReturn(t); !errors.Is(err, lost) {
				t.Errorf("Follow returned %v, want %v", err, lost)
			}
		}

		for s := range c.Sources {
			c.deleteValue(w, s, round)
			c.setValue(w, s, round+1, 100+round)
			c.setValue(w, s, round+6, 200+round)
		}

		c.syncSources()
	}

	f := c.startFollow(t)
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
}

func testSourceErrorEndsFollow(t *testing.T, c Consuming) {
	boom := errors.New("boom")
	f := c.startFollow(t)
	for s := range c.Sources {
		c.Sources[s].Set(0, 1)
		c.Sources[s].Sync()
	}

	pollUntil(t, func() string {
		if _, have := c.Has(0, 0); !have {
			return "nothing has come"
		}
		return ""
	})

	c.Sources[0].Fail(boom)
	if err := f.awaitReturn(t); !errors.Is(err, boom) {
		t.Errorf("Follow returned %v, want %v", err, boom)
	}
}

func testRejectedValueStopsNothing(t *testing.T, c Consuming) {
	if c.Bad == 0 {
		t.Skip("it refuses nothing")
	}

	w := expectedValues{}
	c.setValue(w, 0, 0, 1)
	c.Sources[0].Set(1, c.Bad) // in the snapshot, and never good
	f := c.startFollow(t)
	c.syncSources()
	c.awaitValues(t, w)
	c.Sources[0].Set(0, c.Bad) // the last good value stays
	c.setValue(w, 0, 2, 3)
	c.syncSources()
	c.awaitValues(t, w)
	c.setValue(w, 0, 0, 4)
	c.setValue(w, 0, 1, 5)
	c.awaitValues(t, w)
	c.Sources[0].Set(0, c.Bad)
	c.deleteValue(w, 0, 0) // a refused value goes like any
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
}

func testResetKeepsValues(t *testing.T, c Consuming) {
	w := expectedValues{}
	for s := range c.Sources {
		for i := range 4 {
			c.setValue(w, s, i, i+1)
		}
	}

	c.syncSources()
	f := c.startFollow(t)
	c.awaitValues(t, w)

	for s := range c.Sources {
		c.Sources[s].Reset()
		delete(w, [2]int{s, 0})
		c.Sources[s].Lose(0)
		c.setValue(w, s, 7, 8)
		c.awaitValues(t, w)
	}

	f.cancelAndCheck(t)
}

// testRandomFaults: whatever happens, in the end the part has what the sources have.
func testRandomFaults(t *testing.T, c Consuming) {
	rnd := rand.New(rand.NewPCG(11, 3))
	w := expectedValues{}
	f := c.startFollow(t)
	for n := 1; n <= scale.N(500); n++ {
		s, i := rnd.IntN(len(c.Sources)), rnd.IntN(keyCount)
		switch rnd.IntN(16) {
		case 0, 1, 2:
			c.deleteValue(w, s, i)
		case 3:
			c.Sources[s].Reset()
		case 4:
			delete(w, [2]int{s, i})
			c.Sources[s].Lose(i)
		case 5:
			c.syncSources()
		case 6:
			if rnd.IntN(4) > 0 {
				continue
			}

			if rnd.IntN(2) == 0 {
				f.cancelAndCheck(t)
			} else {
				c.Sources[s].Fail(errors.New("lost"))
				if f.awaitReturn(t) == nil {
					t.Fatal("Follow returned nil after a fault")
				}
			}

			if rnd.IntN(2) == 0 {
				c.Sources[s].Unsync()
			}

			f = c.startFollow(t)
		default:
			c.setValue(w, s, i, n)
		}
	}

	c.syncSources()
	c.awaitValues(t, w)
	f.cancelAndCheck(t)
}
