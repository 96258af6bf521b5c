package contender

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// fakeCounter takes a millisecond for an increment. before injects faults.
type fakeCounter struct {
	value  atomic.Int64
	before func(c *fakeCounter, caller int) error
}

func (c *fakeCounter) Increment(_ context.Context, caller int) (int64, error) {
	time.Sleep(time.Millisecond)
	if err := c.before(c, caller); err != nil {
		return 0, err
	}
	return c.value.Add(1), nil
}

func (*fakeCounter) Close() error { return nil }

func contendOnFake(t *testing.T, before func(*fakeCounter, int) error) (r Contention, err error) {
	synctest.Test(t, func(t *testing.T) {
		err = r.measure(t.Context(), &checkedCounter{Counter: &fakeCounter{before: before}}, 8*time.Millisecond)
	})
	return r, err
}

func TestContentionFigures(t *testing.T) {
	got, err := contendOnFake(t, func(_ *fakeCounter, caller int) error {
		if caller == 63 {
			return errStore
		}
		return nil
	})

	isRight := got.Failures == 8 && math.Round(got.Rate) == 63_000 && math.Round(got.AloneAtLeader) == 1000 &&
		math.Round(got.Shares[0]) == 33 && got.P99MS == 1
	if err != nil || !isRight {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestContentionRejectsWrongResults(t *testing.T) {
	for name, before := range map[string]func(*fakeCounter, int) error{
		"a lost increment": func(c *fakeCounter, caller int) error {
			if caller == 7 {
				c.value.Add(-1)
			}
			return nil
		},
		"a starved node": func(_ *fakeCounter, caller int) error {
			if caller%nodes == 2 {
				time.Sleep(time.Second)
			}
			return nil
		},
	} {
		if _, err := contendOnFake(t, before); err == nil {
			t.Errorf("no error for %s", name)
		}
	}
}
