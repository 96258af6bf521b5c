package main

import (
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// The callers race to convert the queue.
func TestLegacyQueueCountsOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := raftstoretest.New(t, 3), t.Context()
		for range 7 {
			if _, err := c.Any().Put(ctx, "queues/a", nil); err != nil {
				t.Fatal(err)
			}
		}
		wantAnswer(t, c.Any(), "GET", "/queues/a", http.StatusOK, "7\n")

		numbers := make([]int64, 100)
		var callers sync.WaitGroup
		for own := range slices.Chunk(numbers, 10) {
			callers.Go(func() {
				for i := range own {
					var err error
					own[i], err = takeTicket(ctx, c.Any(), "a")
					if err != nil {
						t.Error(err)
					}
				}
			})
		}
		callers.Wait()

		slices.Sort(numbers)
		for i, number := range numbers {
			if number != int64(8+i) {
				t.Fatalf("the numbers are %v, want 8 to 107", numbers)
			}
		}
		if kv, err := c.Any().Get(ctx, "queues/a"); err != nil || string(kv.Value) != "107" {
			t.Errorf("the queue has the value %q, %v; want a counter at 107", kv.Value, err)
		}
	})
}
