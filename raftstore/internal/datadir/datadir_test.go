package datadir

import (
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestBootstrapAfterACrashBetweenTermAndEntry(t *testing.T) {
	d, err := Open(disk.New(), "data", "a", "", 0, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	logs := logstore.New(d.Log, nil)
	if err := logs.SetUint64([]byte("CurrentTerm"), 1); err != nil {
		t.Fatal(err)
	}

	cfg := raft.DefaultConfig()
	cfg.LocalID = "a"
	members := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}

	for range 2 { // the second call finds the entry
		err := d.BootstrapLog(cfg, logs, nil, members)
		if err != nil || d.Log.Last() != 1 {
			t.Fatalf("the log ends at %d, %v; want its first entry", d.Log.Last(), err)
		}
	}
}
