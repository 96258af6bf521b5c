package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	largeImage = "bench.invalid/large:1"
	smallImage = "bench.invalid/small:1"

	busyboxBytes = 2e6 // roughly
	changedBytes = 10e6
	changedFile  = "/changes"
)

// measureSnapshots takes turns between the two images, with a new pod for each snapshot.
func measureSnapshots(ctx context.Context) (rounds []snapshotTimes, err error) {
	cluster := poolCluster{
		ociRuntime: "crun",
		images:     map[string]int{largeImage: 1e9 - busyboxBytes, smallImage: 10e6 - busyboxBytes},
	}

	err = cluster.run(ctx, func(ctx context.Context, c *remote.Client) error {
		for i := range fullRounds {
			large, err := timeSnapshot(ctx, c, fmt.Sprint("large-", i), largeImage)
			if err != nil {
				return err
			}

			small, err := timeSnapshot(ctx, c, fmt.Sprint("small-", i), smallImage)
			if err != nil {
				return err
			}

			rounds = append(rounds, snapshotTimes{large, small})
		}

		return nil
	})

	return rounds, err
}

func timeSnapshot(ctx context.Context, c *remote.Client, name, image string) (float64, error) {
	key := "default/" + name
	if err := startIdlePod(ctx, c, key, image); err != nil {
		return 0, err
	}

	changes := make([]byte, changedBytes)
	rand.Read(changes)
	if err := c.Session(key).WriteFile(ctx, changedFile, bytes.NewReader(changes), session.WriteOptions{}); err != nil {
		return 0, err
	}

	syscall.Sync() // so that the snapshot does not wait for earlier writes
	began := time.Now()
	saved, err := c.Session(key).Snapshot(ctx, "saved/"+name+":1", session.SnapshotOptions{})
	if err != nil {
		return 0, err
	}
	took := time.Since(began)

	return toMillis(took), checkSnapshot(ctx, c, key+"-restored", saved, changes)
}

// checkSnapshot starts a pod from a snapshot, and compares its file with the changes.
func checkSnapshot(ctx context.Context, c *remote.Client, key, image string, changes []byte) error {
	if err := startIdlePod(ctx, c, key, image); err != nil {
		return err
	}

	var restored bytes.Buffer
	if err := c.Session(key).ReadFile(ctx, changedFile, &restored, session.ReadOptions{}); err != nil {
		return err
	}
	if !bytes.Equal(restored.Bytes(), changes) {
		return fmt.Errorf("the snapshot %s has other content than its container had", image)
	}

	return nil
}
