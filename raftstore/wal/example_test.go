package wal_test

import (
	"fmt"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func Example() {
	dir, err := os.MkdirTemp("", "wal")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	l, err := wal.Open(wal.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}

	// Both records are durable when Append returns. A crash before that leaves both or neither.
	err = l.Append([]wal.Record{
		{Index: 1, Term: 1, Data: []byte("one")},
		{Index: 2, Term: 1, Data: []byte("two")},
	})
	if err != nil {
		log.Fatal(err)
	}

	if err := l.SetStable("vote", []byte("n3")); err != nil {
		log.Fatal(err)
	}
	if err := l.Close(); err != nil {
		log.Fatal(err)
	}

	l, err = wal.Open(wal.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer l.Close()

	rec, err := l.Get(l.Last())
	if err != nil {
		log.Fatal(err)
	}

	vote, _ := l.Stable("vote")
	fmt.Printf("%d to %d, %s, vote %s, cut off: %d\n", l.First(), l.Last(), rec.Data, vote, len(l.Report().Cut))
	// Output: 1 to 2, two, vote n3, cut off: 0
}
