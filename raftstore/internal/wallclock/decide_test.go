package wallclock

import (
	"testing"
	"time"
)

func TestDecide(t *testing.T) {
	const s, h = time.Second, time.Hour
	type clocks = map[string]time.Duration // how far each is ahead

	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	pollAt := func(at time.Time, ahead clocks) Poll {
		poll := Poll{}
		for id, by := range ahead {
			poll[id] = Reading{Of(at.Add(by)), at, at}
		}
		return poll
	}

	cAhead := clocks{"a": 0, "b": 0, "c": 8 * h}
	for name, test := range map[string]struct {
		poll, agreed     clocks
		verdict          Verdict
		earliest, latest time.Duration
	}{
		"one is outvoted":          {cAhead, nil, Agreed, 0, 0},
		"all differ":               {clocks{"a": -h, "b": 0, "c": h}, nil, Agreed, 0, 0},
		"two are near":             {clocks{"a": 0, "c": s}, nil, Agreed, 0, s},
		"all were corrected":       {clocks{"a": h, "b": h}, cAhead, Agreed, h, h},
		"two differ":               {clocks{"a": 0, "c": 2 * s}, nil, Disputed, 0, 2 * s},
		"one of them was outvoted": {clocks{"a": 0, "c": 8 * h}, cAhead, Settled, 0, 0},
		"it has moved since":       {clocks{"a": 0, "c": -h}, cAhead, Settled, 0, 0},
		"the other has drifted":    {clocks{"a": s / 2, "c": 8 * h}, cAhead, Settled, 0, s / 2},
		"the other has jumped":     {clocks{"a": h, "c": 8 * h}, cAhead, Disputed, h, 8 * h},
		"it was right then":        {clocks{"a": 0, "b": -h}, cAhead, Disputed, -h, 0},
		"it was silent then":       {clocks{"a": 0, "c": h}, clocks{"a": 0, "b": 0}, Disputed, 0, h},
		"all differed then":        {clocks{"b": 0, "c": h}, clocks{"a": -h, "b": 0, "c": h}, Disputed, 0, h},
	} {
		got, verdict := Decide(pollAt(now, test.poll), pollAt(now.Add(-h), test.agreed), 2, now)
		earliest, latest := ToTime(got.Earliest).Sub(now), ToTime(got.Latest).Sub(now)
		if verdict != test.verdict || earliest != test.earliest || latest != test.latest {
			t.Errorf("%s: verdict %d, from %v to %v; want %+v", name, verdict, earliest, latest, test)
		}
	}
}
