package csi_test

import (
	"context"
	"log"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A database gets a volume from a CSI driver, and the volume follows the pod to any node that has the driver. The
// example needs a driver with the name disks.example.com that listens on the socket.
func Example() {
	disks := csi.Addon(csi.Config{Drivers: []csi.Driver{{Socket: "/run/disks/csi.sock"}}})
	node, err := cluster.Open(cluster.Config{
		Name:   "n1",
		Dir:    "/var/lib/app",
		Run:    cluster.Processes{}.Run,
		Addons: []cluster.Addon{disks},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	// A claim without a class gets the default class, whose driver makes the volume.
	ctx := context.Background()
	class := workload.StorageClass{Provisioner: "disks.example.com", Default: true}
	if _, err := node.StorageClasses.Put(ctx, "disks", class); err != nil {
		log.Fatal(err)
	}

	// The node mounts the volume before the pod starts. A process finds the mount in $VOLUME_DATA.
	db := workload.Set{
		Kind:     workload.StatefulSet,
		Replicas: 1,
		Claims:   []workload.Claim{{Name: "data", Size: 10 << 30}},
		Pod:      workload.Pod{Command: []string{"redis-server", "--dir", "$(VOLUME_DATA)"}},
	}
	if _, err := node.Sets.Put(ctx, "default/db", db); err != nil {
		log.Fatal(err)
	}
	if _, err := node.Sets.Wait(ctx, "default/db"); err != nil {
		log.Fatal(err)
	}

	<-node.Done()
}
