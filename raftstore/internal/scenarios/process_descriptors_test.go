//go:build unix

package scenarios

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
)

func TestLeakedClientsLeaveDescriptorsForTheLog(t *testing.T) {
	scale.Gate(t)

	c := &processCluster{t: t, outcomes: map[string]string{}}
	dir, addrs := t.TempDir(), porttest.Addrs(t, 3)
	for i, name := range []string{"n0", "n1", "n2"} {
		n := &nodeProcess{cfg: nodeConfig{name, filepath.Join(dir, name), addrs[i], addrs, true}}
		if err := n.start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.stop)
		c.nodes = append(c.nodes, n)
	}
	c.waitForWrite("to begin with")

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	connect := func() *storeclient.Client {
		remote, err := storeclient.Open(storeclient.Config{Servers: addrs[:1], OnlyServers: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = remote.Close() })
		return remote
	}

	writer := connect()
	if err := writer.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	for range 300 {
		connect()
	}

	// Each of these writes needs new files, for the log or a snapshot.
	for written, rejected := 0, uint64(0); written < 5 || rejected == 0; {
		if _, err := writer.Put(ctx, "k", make([]byte, 500_000)); err == nil {
			written++
		}

		stats, err := writer.ServerStats(ctx)
		if err != nil || stats.Clients > 128+32 { // the hellos under way come on top
			t.Fatalf("the replica has %d clients: %v", stats.Clients, err)
		}
		rejected = stats.RejectedClients
	}

	for last := error(nil); !strings.Contains(fmt.Sprint(last), "too many clients"); {
		if ctx.Err() != nil {
			t.Fatalf("a further client gets %v", last)
		}

		brief, cancel := context.WithTimeout(ctx, time.Second)
		last = connect().WaitReady(brief)
		cancel()
	}
}
