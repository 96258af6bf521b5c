// Rooms hosts game rooms that keep their score, each on one node and never on two. The program cuts a room's node off,
// and the room goes on elsewhere.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Room is the application's own row. It knows nothing of pods.
type Room struct{ Map string }

// rooms gives each Room one pod, which players find as NAME-0.rooms.default.svc.
var rooms = workload.Owner[Room]{Prefix: "/rooms/", Set: func(r Room) (workload.Set, error) {
	return workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: workload.Pod{
		AtMostOne: true,
		Service:   "rooms",
		Labels:    names.Selector,
		Env:       map[string]string{"MAP": r.Map},
		Ports:     []clusterparts.PodPort{{Name: "game", Port: 7000}},
	}}, nil
}}

var names = clusterparts.Service{
	Headless: true,
	Selector: clusterparts.Labels{"app": "room"},
	Ports:    []clusterparts.ServicePort{{Port: 7000}},
}

// hostRoom runs a room: each connection scores a point. The fence refuses the points of a copy that has been replaced.
func hostRoom(ctx context.Context, r cluster.Running) error {
	l, err := r.Listen("game")
	if err != nil {
		return err
	}

	for {
		player, err := l.Accept()
		if err != nil {
			return err
		}

		// After any error, IfRevision takes the room for a new one and checks that.
		saved, _ := r.KV.Get(ctx, "/scores/"+r.Name)
		score, _ := strconv.Atoi(string(saved.Value))

		_, err = r.KV.Put(ctx, "/scores/"+r.Name, []byte(strconv.Itoa(score+1)), raftstore.IfRevision(saved.Mod),
			raftstore.If(r.Fence))
		if err == nil {
			fmt.Fprintf(player, "%s on %s: score %d\n", r.Env["MAP"], r.Status.Node, score+1)
		}

		player.Close()
	}
}

func main() {
	ctx := context.Background()
	node := cluster.Config{Run: hostRoom, Controllers: []workload.Controller{rooms}, Failover: 2 * time.Second}
	c := must(cluster.Local(ctx, cluster.LocalConfig{Node: node}))
	defer c.Close()
	n := c.Node("n1")
	must(n.Services.Put(ctx, "default/rooms", names))
	must(rooms.Table(n.Store).Put(ctx, "lobby", Room{Map: "desert"}))

	// The rest is the demonstration.
	playThreeTimes(ctx, n)
	host := must(n.Pods.Get(ctx, "default/lobby-0")).Value.Status.Node
	if host == n.Name() {
		n = c.Node("n2")
	}
	fmt.Println(host, "is cut off")
	c.Partition(host)
	playThreeTimes(ctx, n)
}

func playThreeTimes(ctx context.Context, from *cluster.Node) {
	for points := 0; points < 3; time.Sleep(50 * time.Millisecond) {
		if room, err := from.Dialer.DialContext(ctx, "tcp", "lobby-0.rooms.default.svc:7000"); err == nil {
			if answer, err := bufio.NewReader(room).ReadString('\n'); err == nil {
				fmt.Print(answer)
				points++
			}
			room.Close()
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
