package ingress

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// orderGreedily returns the times of the certificates that a month of orders gets, if each is placed as early as it
// may.
func orderGreedily(lifetime time.Duration, isDeletedAtOnce bool) (times []time.Time) {
	var stored []byte
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for now, due := start, start; now.Before(start.AddDate(0, 1, 0)); now = now.Add(10 * time.Minute) {
		log := decodeIssueLog(stored, now)
		if now.Before(due) && !isDeletedAtOnce || now.Before(log.nextOrder("a/tls")) {
			continue
		}

		due = now.Add(lifetime * 2 / 3)
		stored, _ = json.Marshal(append(log, issue{now, "a/tls", due}))
		times = append(times, now)
	}

	return times
}

func TestDeletionsOrderAtMostFourCertificatesAWeek(t *testing.T) {
	times := orderGreedily(90*24*time.Hour, true)
	if len(times) < 16 || times[1].Sub(times[0]) > 10*time.Minute {
		t.Fatalf("the certificates come at %v", times)
	}

	for i := range times[4:] {
		if times[i+4].Sub(times[i]) < issueWindow {
			t.Errorf("five come between %v and %v", times[i], times[i+4])
		}
	}
}

func TestRenewalsNeverWait(t *testing.T) {
	scale.Gate(t)

	times := orderGreedily(24*time.Hour, false)
	if len(times) != 47 {
		t.Errorf("a certificate that is due after 16 hours is issued %d times in 31 days", len(times))
	}
}
