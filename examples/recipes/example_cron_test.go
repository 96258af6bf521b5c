package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/big"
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

// claimSlot returns ErrConflict if the slot is already claimed.
func claimSlot(ctx context.Context, store *raftstore.Store, name string, slot time.Time, period time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, period/10*9) // in time for the next slot
	defer cancel()

	// Each slot has its own bit, so that a wrong clock takes no other slot. A key has the bits of 1,000 slots.
	number := uint64(slot.UnixNano() / int64(period))
	key, bit := fmt.Sprintf("cron/%s/%d/%d", name, period, number/1000), int(number%1000)
	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, err := tx.Get(key)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}

		claims := new(big.Int).SetBytes(kv.Value)
		if claims.Bit(bit) == 1 {
			return raftstore.ErrConflict
		}

		tx.Put(key, claims.SetBit(claims, bit, 1).Bytes())
		return nil
	}, raftstore.TTL(period+24*time.Hour)) // so that a replica with a late clock still finds the claim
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
