package scenarios

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	never = time.Duration(1 << 60)
	// maxLateness is for how long a key may outlive its TTL, with correct clocks and a sound network.
	maxLateness = 10 * time.Millisecond
)

type ttlCall string

const (
	callGet     ttlCall = "get"
	callPut     ttlCall = "put"
	callKeep    ttlCall = "put with KeepTTL"
	callCreate  ttlCall = "put if absent"
	callReplace ttlCall = "put if present"
	callTouch   ttlCall = "touch"
	callAdd     ttlCall = "add"
	callUpdate  ttlCall = "add in Update"
)

// ttlOp is a call on one key, with its response. Times are true ones, from the start of the history.
type ttlOp struct {
	Call  ttlCall
	Node  string
	Value int64         // or the delta; positive
	TTL   time.Duration // 0: none

	Began, Ended time.Duration // Ended is never if the outcome is unknown
	Result       int64         // the value read or the sum; 1 for another write; 0 if there was no key or a conflict

	MayBeLate  bool // a clock was wrong, or the network was faulty
	MayBeEarly bool // most clocks were wrong at some time
}

// ttlState is a state that a key can be in.
type ttlState struct {
	value            int64         // 0: absent
	earliest, latest time.Duration // of its expiry
	now              time.Duration // no later call takes effect before
}

// successors returns the states that explain o's response: the key has expired just before o, or it has not.
func (s ttlState) successors(o ttlOp) (states []any) {
	var before []ttlState
	if s.value == 0 || o.MayBeLate || o.Began <= s.latest+maxLateness {
		before = append(before, s)
	}
	if s.value != 0 && s.earliest != never {
		before = append(before, ttlState{now: max(s.now, s.earliest)})
	}

	for _, b := range before {
		after, result := b.apply(o)
		if o.Ended == never || b.now <= o.Ended && result == o.Result {
			states = append(states, after)
		}
	}
	return states
}

func (s ttlState) apply(o ttlOp) (_ ttlState, result int64) {
	exists, keepsExpiry := s.value != 0, false
	result = 1

	switch {
	case o.Call == callGet:
		return s, s.value
	case o.Call == callCreate && exists, (o.Call == callReplace || o.Call == callTouch) && !exists:
		return s, 0
	case o.Call == callAdd, o.Call == callUpdate:
		s.value += o.Value
		result, keepsExpiry = s.value, exists
	case o.Call != callTouch:
		s.value, keepsExpiry = o.Value, exists && o.TTL == 0 && o.Call != callPut
	}

	if !keepsExpiry {
		s.earliest, s.latest = o.expiryBounds()
	}
	return s, result
}

func (o ttlOp) expiryBounds() (earliest, latest time.Duration) {
	switch {
	case o.TTL == 0:
		return never, never
	case o.MayBeEarly:
		return 0, never
	case o.MayBeLate:
		return o.Began + o.TTL, never
	}
	return o.Began + o.TTL, o.Ended + o.TTL
}

// checkKeyHistory checks the calls on one key.
func checkKeyHistory(ops []ttlOp) porcupine.CheckResult {
	keyModel := porcupine.NondeterministicModel{
		Init:  func() []any { return []any{ttlState{}} },
		Step:  func(s, o, _ any) []any { return s.(ttlState).successors(o.(ttlOp)) },
		Equal: func(a, b any) bool { return a == b },
	}

	var calls []porcupine.Operation
	for _, o := range ops {
		calls = append(calls, porcupine.Operation{Input: o, Call: int64(o.Began), Return: int64(o.Ended)})
	}
	return porcupine.CheckOperationsTimeout(keyModel.ToModel(), calls, 10*checkTimeout)
}

func TestTTLModelRejectsWrongHistories(t *testing.T) {
	at := func(second time.Duration, call ttlCall, result int64) ttlOp {
		began := second * time.Second
		return ttlOp{Call: call, Value: 5, TTL: 10 * time.Second, Began: began, Ended: began + 1, Result: result}
	}
	late := func(o ttlOp) ttlOp { o.MayBeLate = true; return o }
	unknown := func(o ttlOp) ttlOp { o.Ended = never; return o }

	put := at(0, callPut, 1)
	for name, c := range map[string]struct {
		ops     []ttlOp
		isValid bool
	}{
		"on time":                  {[]ttlOp{put, at(9, callGet, 5), at(11, callGet, 0)}, true},
		"early":                    {[]ttlOp{put, at(9, callGet, 0)}, false},
		"early with a wrong clock": {[]ttlOp{late(put), late(at(9, callCreate, 1))}, false},
		"early after a touch":      {[]ttlOp{put, at(9, callTouch, 1), at(11, callGet, 0)}, false},
		"early for an unknown add": {[]ttlOp{put, at(1, callAdd, 10), unknown(at(2, callAdd, 0)), at(3, callGet, 5)}, false},
		"late":                     {[]ttlOp{put, at(11, callTouch, 1)}, false},
		"late with a wrong clock":  {[]ttlOp{late(put), at(11, callGet, 5)}, true},
		"extended by an add":       {[]ttlOp{put, at(9, callAdd, 10), at(11, callGet, 10)}, false},
		"back again":               {[]ttlOp{late(put), at(11, callGet, 0), at(12, callGet, 5)}, false},
		"lost add":                 {[]ttlOp{put, at(1, callAdd, 10), at(2, callAdd, 10)}, false},
		"doubled add":              {[]ttlOp{put, unknown(at(1, callAdd, 0)), at(2, callGet, 15)}, false},
		"delayed add":              {[]ttlOp{put, unknown(at(1, callAdd, 0)), at(2, callGet, 5), at(3, callGet, 10)}, true},
	} {
		if got := checkKeyHistory(c.ops); (got == porcupine.Ok) != c.isValid {
			t.Errorf("%s: %v", name, got)
		}
	}
}
