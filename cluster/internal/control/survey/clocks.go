package survey

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// maxSkew is how far two clocks may differ and still agree. The API refuses new credentials from 5 minutes on, and
// nodes refuse each other's certificates from an hour on.
const maxSkew = time.Minute

// reading is what a node's clock has shown. A reading runs on by this node's monotonic clock, so it stays right when
// this node's wall clock is set.
type reading struct {
	node  string
	shown time.Time
	taken time.Time
}

func newReading(node string, shown time.Time) reading {
	return reading{node: node, shown: shown.Round(0), taken: time.Now()}
}

// lead returns how far the clock is ahead of another.
func (r reading) lead(other reading) time.Duration {
	return r.shown.Add(other.taken.Sub(r.taken)).Sub(other.shown)
}

func (r reading) differsFrom(other reading) bool { return r.lead(other).Abs() > maxSkew }

// judgeClock returns the reason for the condition ClockSkew, or "" if most clocks agree with the judged one.
func judgeClock(judged reading, witnesses []reading) string {
	agreeing := 1
	var differing []reading
	for _, witness := range witnesses {
		switch {
		case witness.node == judged.node:
		case witness.differsFrom(judged):
			differing = append(differing, witness)
		default:
			agreeing++
		}
	}

	if agreeing > len(differing) {
		return ""
	}

	// The same witness each time, since a new reason is a write to the store.
	other := slices.MinFunc(differing, func(a, b reading) int { return cmp.Compare(a.node, b.node) })
	difference := fmt.Sprintf("its clock is %s that of %s", describeLead(judged.lead(other)), other.node)
	if agreeing == len(differing) {
		return difference + "; check both clocks, and keep them right with NTP"
	}

	return difference + ", and differs from most; set it, and keep it right with NTP"
}

func describeLead(lead time.Duration) string {
	amount := fmt.Sprintf("%.0f min", lead.Abs().Minutes())
	if hours := lead.Abs().Hours(); hours > 100 {
		amount = fmt.Sprintf("%.0f days", hours/24)
	} else if hours > 1.9 {
		amount = fmt.Sprintf("%.0f h", hours)
	}

	if lead < 0 {
		return amount + " behind"
	}
	return amount + " ahead of"
}
