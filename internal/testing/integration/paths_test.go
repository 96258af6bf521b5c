package integration_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestRelativeDirsSurviveChdir(t *testing.T) {
	first, second := t.TempDir(), t.TempDir()
	t.Chdir(first)

	synctest.Test(t, func(t *testing.T) {
		log := orPanic(wal.Open(wal.Config{Dir: "log"}))
		defer log.Close()

		network := memnet.New(memnet.Config{})
		defer network.Close()

		host := network.Host("a")
		store := orPanic(raftstore.Open(raftstore.Config{
			Name: "a", Dir: "store", BootstrapExpect: 1, Listen: host.Addr().String() + ":7000", Network: host,
		}))
		defer store.Close()

		t.Chdir(second)
		time.Sleep(time.Minute) // the store checks its directory from time to time

		if _, err := store.Put(t.Context(), "k", nil); err != nil {
			t.Errorf("the store: %v", err)
		}
		if err := log.Check(); err != nil {
			t.Errorf("the log: %v", err)
		}
	})

	if _, err := os.Stat(filepath.Join(first, "store")); err != nil {
		t.Error(err)
	}
}
