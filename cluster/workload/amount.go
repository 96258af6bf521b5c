package workload

import (
	"fmt"
	"strconv"
	"strings"
)

// Amount is a number of pods from 0 to 1,000,000, or the result of [Percent]. Its JSON form is 2 or "25%".
type Amount int

const (
	maxPods     = 1_000_000
	percentZero = 1 << 30 // the Amount that stands for 0 %
	maxResolved = 1 << 30 // a 32-bit int has room for this and a set's pods
)

// Percent returns the Amount that is n percent of the pods that a set wants. n is 0 to 100, and may be above 100 for
// MaxSurge.
func Percent(n int) Amount { return Amount(percentZero + n) }

func (a Amount) asPercent() (n int, ok bool) { return int(a - percentZero), a > percentZero/2 }

// resolve returns the number of pods that a stands for, out of total.
func (a Amount) resolve(total int, roundUp bool) int {
	percent, ok := a.asPercent()
	if !ok {
		return int(a)
	}

	hundredths := int64(percent) * int64(total)
	if roundUp {
		hundredths += 99
	}
	return int(min(hundredths/100, maxResolved))
}

// String returns "2" or "25%".
func (a Amount) String() string {
	if percent, ok := a.asPercent(); ok {
		return strconv.Itoa(percent) + "%"
	}
	return strconv.Itoa(int(a))
}

// MarshalJSON writes a number, or a percentage as a string.
func (a Amount) MarshalJSON() ([]byte, error) {
	if _, ok := a.asPercent(); ok {
		return strconv.AppendQuote(nil, a.String()), nil
	}
	return []byte(a.String()), nil
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (a *Amount) UnmarshalJSON(data []byte) error {
	text := string(data)
	if text == "null" {
		return nil
	}

	digits, isPercent := strings.CutSuffix(strings.TrimPrefix(text, `"`), `%"`)
	n, err := strconv.Atoi(digits)
	if err != nil || n < 0 || n > maxPods {
		return fmt.Errorf(`is %s; must be a number of pods or a percentage such as "25%%"`, text)
	}

	*a = Amount(n)
	if isPercent {
		*a = Percent(n)
	}

	return nil
}
