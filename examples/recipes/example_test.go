package recipes_test

import (
	"log"
	"os"

	"github.com/clusterparts/clusterparts/raftstore"
)

// openStore opens a cluster of one replica. stop closes and deletes it.
func openStore(config raftstore.Config) (store *raftstore.Store, stop func()) {
	config.Name, config.BootstrapExpect = "n1", 1
	config.Dir = must(os.MkdirTemp("", "recipes"))
	store = must(raftstore.Open(config))

	return store, func() {
		store.Close()
		os.RemoveAll(config.Dir)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
