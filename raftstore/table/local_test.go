package table

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestLocalTableNeedsNoMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		if _, err := New[int](c.Node("n0"), "/ports/").Put(t.Context(), "web", 80); err != nil {
			t.Fatal(err)
		}
		for _, name := range c.Names() {
			c.Stop(name)
		}
		c.Restart("n0")

		ports := New[int](c.Node("n0"), "/ports/")
		soon, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := OpenCache(soon, ports); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("without Local: %v", err)
		}

		ports.Local = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if rows, err := clusterparts.Collect(ctx, ports.Watch); err != nil || len(rows) != 1 {
			t.Errorf("the watch has %v, %v", rows, err)
		}

		cache, err := OpenCache(ctx, ports)
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()
		if row, _ := cache.Get("web"); row.Value != 80 {
			t.Errorf("the cache has %+v", row)
		}

		c.Restart("n1")
		rev, err := ports.Put(ctx, "web", 443)
		if err := errors.Join(err, cache.WaitRevision(ctx, rev)); err != nil {
			t.Fatal(err)
		}
		if row, _ := cache.Get("web"); row.Value != 443 {
			t.Errorf("with a majority the cache has %+v", row)
		}
	})
}
