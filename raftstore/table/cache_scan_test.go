package table

import (
	"fmt"
	"testing"
	"testing/synctest"
)

func TestScanYieldsEachRowOnceWhileTheCacheChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rows = 100
		store := newFake()
		for i := range rows {
			store.Put(t.Context(), fmt.Sprint("/t/old", i), fmt.Append(nil, i))
		}

		cache, err := OpenCache(t.Context(), NewOn[int](store, "/t/"))
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()

		for range Scan(cache) {
			break // must leave no lock
		}

		seen := map[int]int{}
		for key, value := range Scan(cache) {
			if value >= 0 {
				seen[value]++
				store.Put(t.Context(), "/t/"+key, fmt.Append(nil, value))
				store.Put(t.Context(), "/t/new"+key, []byte("-1"))
				synctest.Wait()
			}
		}

		for i := range rows {
			if seen[i] != 1 {
				t.Errorf("row %d has come %d times", i, seen[i])
			}
		}
		if cache.Len() != 2*rows {
			t.Errorf("the cache has %d rows", cache.Len())
		}
	})
}
