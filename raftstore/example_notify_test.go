package raftstore_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Notices can feed metrics and alerts.
func ExampleNotice() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	leads := make(chan string, 1)
	store, err := raftstore.Open(raftstore.Config{
		Name:            "a",
		Dir:             dir,
		BootstrapExpect: 1,
		Notify: func(n raftstore.Notice) {
			switch n.Kind {
			case raftstore.NoticeLeader:
				select {
				case leads <- n.Peer:
				default:
				}
			case raftstore.NoticeUnreachable, raftstore.NoticeSlowDisk, raftstore.NoticeStopped:
				log.Printf("page somebody: %v %s %v", n.Kind, n.Peer, n.Err)
			}
		},
	})

	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	if err := store.WaitReady(context.Background()); err != nil {
		log.Fatal(err)
	}

	fmt.Println(<-leads, "leads")
	// Output:
	// a leads
}
