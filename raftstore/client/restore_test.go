package client_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func TestNoClientResumesAcrossARestore(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		old := l.connectTo("n0")
		rows := table.NewOn[string](old, "rows/")
		must(rows.Put(l.ctx, "kept", "v"))
		var backup bytes.Buffer
		must(old.Backup(l.ctx, &backup))

		last := must(old.Put(l.ctx, "rows/lost", []byte(`"v"`)))
		cache := must(table.OpenCache(l.ctx, rows))
		defer cache.Close()

		ended := make(chan error, 1)
		go func() { ended <- lastError(old.History(l.ctx, raftstore.Range{}, last+1)) }()
		time.Sleep(time.Second)

		l.Stop("n0")
		l.Wipe("n0")
		must(raftstore.Restore(raftstore.Config{Name: "n0", Dir: "data", FS: l.Disk("n0")}, &backup))
		l.Restart("n0")

		// Without a jump, the store would pass the old revision with these writes.
		for range 3 {
			must(l.Leader().Put(l.ctx, "rows/new", []byte(`"v"`)))
		}

		l.expectError("a running History", <-ended, raftstore.ErrCluster)
		<-cache.Done()
		l.expectError("a running cache", cache.Err(), raftstore.ErrCluster)

		resumed := l.connectTo("n0").History(l.within(time.Minute), raftstore.Range{}, last+1)
		if err := lastError(resumed); !errors.As(err, new(*raftstore.CompactedError)) {
			l.Errorf("a new client resumes with %v", err)
		}
	})
}
