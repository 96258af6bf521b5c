package ticketstest

import (
	"errors"
	"fmt"

	"github.com/anishathalye/porcupine"
)

// ErrNotLinearizable means that a number was lost, skipped, given twice or read when it was out of date.
var ErrNotLinearizable = errors.New("the history is not linearizable")

// queueState counts the writes with an unknown outcome, each of which may take a number at any later time. As
// operations that never return, they would make Porcupine try all their subsets.
type queueState struct{ last, undecided int }

var queueModel = porcupine.Model{
	Init: func() any { return queueState{} },
	Step: func(state, call, _ any) (bool, any) { return state.(queueState).apply(call.(Call)) },
}

func (s queueState) apply(call Call) (isLegal bool, next queueState) {
	if call.Err != nil {
		return true, queueState{s.last, s.undecided + 1}
	}

	skipped := call.Number - s.last
	if call.IsWrite {
		skipped--
	}

	return 0 <= skipped && skipped <= s.undecided, queueState{call.Number, s.undecided - skipped}
}

// CheckHistory asks Porcupine whether a single counter could have answered the calls, which must be all that the queue
// has ever had. The error matches ErrNotLinearizable, unless Porcupine has run out of time.
func CheckHistory(calls []Call) error {
	var history []porcupine.Operation
	for _, call := range calls {
		began := int64(call.Began.Sub(calls[0].Began))
		ended := int64(call.Ended.Sub(calls[0].Began))
		if call.Err == nil {
			history = append(history, porcupine.Operation{Input: call, Call: began, Return: ended})
		} else if call.IsWrite && !errors.Is(call.Err, ErrRefused) {
			history = append(history, porcupine.Operation{Input: call, Call: began, Return: began})
		}
	}

	switch porcupine.CheckOperationsTimeout(queueModel, history, patience) {
	case porcupine.Ok:
		return nil
	case porcupine.Illegal:
		return fmt.Errorf("%w: %s", ErrNotLinearizable, describeViolation(calls))
	default:
		return fmt.Errorf("porcupine has no verdict on %d operations after %v", len(history), patience)
	}
}

// describeViolation names the first call that repeats or misses an acknowledged number.
func describeViolation(calls []Call) string {
	writes := map[int]Call{}
	for _, call := range calls {
		if call.Err != nil {
			continue
		}

		if same, ok := writes[call.Number]; ok && call.IsWrite {
			return fmt.Sprintf("%+v repeats %+v", call, same)
		}
		if next, ok := writes[call.Number+1]; ok && next.Ended.Before(call.Began) {
			return fmt.Sprintf("%+v misses %+v", call, next)
		}

		if call.IsWrite {
			writes[call.Number] = call
		}
	}

	return "no acknowledged number is repeated or missed, so look for a gap, or for reads that disagree"
}
