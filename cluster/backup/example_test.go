package backup_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
)

func ExampleAddon() {
	schedule := backup.Schedule{Dir: "/mnt/backups", Every: time.Hour, Keep: 48}

	node, err := cluster.Open(cluster.Config{
		Name:   "n1",
		Dir:    "/var/lib/app",
		Addons: []cluster.Addon{backup.Addon(schedule)},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
}

func ExampleRestore() {
	key, err := os.ReadFile("secrets.key")
	if err != nil {
		log.Fatal(err)
	}

	file, err := os.Open("n1-20261230T120000Z.backup")
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	cfg := cluster.Config{Name: "n1", Dir: "/var/lib/app", Token: cluster.NewCluster}
	restored, err := backup.Restore(context.Background(), cfg, file, backup.RestoreOptions{Key: key})
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Println("open the node; it has", restored.Keys, "keys")
}
