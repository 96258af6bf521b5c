package workload

import (
	"testing"
	"time"
)

func TestEvenSetSearchesSeldomUntilSomethingChanges(t *testing.T) {
	began := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	b := rebalancing{calmSince: began}

	searches := map[int]int{} // by hour
	for now := began; now.Hour() < 2; now = now.Add(searchInterval) {
		if b.isSearchDue(now) {
			b.lastSearch = now
			searches[now.Hour()]++
		}
	}

	if searches[0] < 20 || searches[0] > 30 || searches[1] != 12 {
		t.Errorf("searches by hour: %v; want about 25, and then 12", searches)
	}

	b.calmSince = b.lastSearch.Add(time.Second)
	if !b.isSearchDue(b.calmSince) {
		t.Error("a change does not make a search due")
	}
}
