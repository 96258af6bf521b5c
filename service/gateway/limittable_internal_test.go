package gateway

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimitTablesForgetWhatHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tables limitTables
		l := &limit{id: "a", requests: 1, burst: 1, per: time.Second}
		table := tables.tableOf(l)
		for i := range 2000 {
			table.takeToken(l, strconv.Itoa(i), 10_000)
		}

		for i := range 200 {
			time.Sleep(time.Second)
			table.takeToken(l, "later "+strconv.Itoa(i), 10_000)
		}

		if len(table.entries) > evictionSample || table.peak > 8*evictionSample {
			t.Errorf("long after a flood there are %d entries, in a map for %d", len(table.entries), table.peak)
		}

		tables.dropUnused(&pacer{})
		if tables.tableOf(l) != table {
			t.Error("a table was dropped while a bucket was not full")
		}

		time.Sleep(time.Minute)
		tables.dropUnused(&pacer{})
		if tables.tableOf(l) == table {
			t.Error("a table was kept although all its buckets were full")
		}
	})
}
