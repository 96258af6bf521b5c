package mover_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func ExampleRestore() {
	ctx := context.Background()
	c, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{
		Run:      func(context.Context, cluster.Running) error { return nil },
		Addons:   []cluster.Addon{mover.Addon(mover.Config{Reserve: 1 << 20})},
		Failover: time.Minute,
	}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	// Any .tar.gz will do as a backup.
	var backup bytes.Buffer
	compressed := gzip.NewWriter(&backup)
	archive := tar.NewWriter(compressed)
	archive.WriteHeader(&tar.Header{Name: "rows", Mode: 0o600, Uid: os.Getuid(), Gid: os.Getgid()})
	archive.Close()
	compressed.Close()

	n := c.Node("n1")
	n.Claims.Put(ctx, "default/data", workload.Claim{})
	if _, err := mover.Restore(ctx, n, "default/data", &backup, mover.RestoreOptions{}); err != nil {
		log.Fatal(err)
	}

	info, err := mover.Backup(ctx, n, "default/data", &backup, mover.BackupOptions{})
	fmt.Println(info.Files, err)

	// The claim now has a file, which only Force would replace.
	_, err = mover.Restore(ctx, n, "default/data", &backup, mover.RestoreOptions{})
	fmt.Println(errors.Is(err, mover.ErrNotEmpty))

	// Output:
	// 1 <nil>
	// true
}
