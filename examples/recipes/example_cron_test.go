package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// runEvery calls job for the slots that this replica claims, until ctx is canceled. Run it on every replica.
func runEvery(ctx context.Context, store *raftstore.Store, name string, period time.Duration, job func(time.Time)) {
	wasFailing := false
	for {
		slot := time.Now().Truncate(period).Add(period)
		select {
		case <-time.After(time.Until(slot)):
		case <-ctx.Done():
			return
		}

		err := claimSlot(ctx, store, name, slot, period)
		isFailing := err != nil && !errors.Is(err, raftstore.ErrConflict) && ctx.Err() == nil
		if isFailing && !wasFailing {
			log.Printf("skipping the slots of %s from %v until a claim works: %v", name, slot, err)
		}
		wasFailing = isFailing

		if err == nil {
			job(slot)
		}
	}
}

// claimSlot returns ErrConflict if this slot or a later one is already claimed.
func claimSlot(ctx context.Context, store *raftstore.Store, name string, slot time.Time, period time.Duration) error {
	ctx, cancel := context.WithDeadline(ctx, slot.Add(period/10*9)) // in time for the next slot
	defer cancel()

	// The job's key has the latest claimed slot. It outlasts the slot, so that a replica with a late clock finds it.
	key := "cron/" + name
	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, err := tx.Get(key)
		var latest time.Time
		if err == nil {
			err = latest.UnmarshalText(kv.Value)
		}
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		if !slot.After(latest) {
			return raftstore.ErrConflict
		}

		tx.Put(key, []byte(slot.UTC().Format(time.RFC3339Nano)))
		return nil
	}, raftstore.TTL(period+24*time.Hour))
	return err
}

// The job starts at most once for each time slot, while the replicas' clocks differ by less than a day.
func Example_cronJob() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	store, stop := openStore(raftstore.Config{})
	defer stop()

	runEvery(ctx, store, "report", time.Second, func(time.Time) {
		fmt.Println("writing the report")
		cancel()
	})
	// Output: writing the report
}
