// Rooms hands out game servers from a pool, one for each room and never two. A room keeps its score. The program cuts a
// room's node off, and the room goes on elsewhere.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// patience is how long a player and a room wait for each other.
const patience = 30 * time.Second

// Fleet is the application's own row. It knows nothing of pods.
type Fleet struct {
	Map      string
	MaxRooms int
}

// fleets is a controller that keeps a pool of pods for each Fleet in the store.
var fleets = workload.Owner[Fleet]{Prefix: "/fleets/", Set: poolForFleet}

// poolForFleet keeps two servers ready for new rooms.
func poolForFleet(fleet Fleet) (workload.Set, error) {
	pod := workload.Pod{
		AtMostOne: true,
		Env:       map[string]string{"MAP": fleet.Map},
		Ports:     []clusterparts.PodPort{{Name: "game", Port: 7000}},
		HostPorts: []scheduler.HostPort{{Port: 0}}, // the node chooses one
	}
	return workload.Set{Pool: &workload.Pool{Buffer: 2, Max: fleet.MaxRooms}, Pod: pod}, nil
}

// findRoom returns the pod of a room, and takes one from the pool if the room has none. Drains leave the pod alone
// until it expires.
func findRoom(ctx context.Context, pools *workload.Table[Fleet], room string) (workload.Pod, error) {
	return pools.Take(ctx, "desert", workload.TakeOptions{ID: room, TTL: time.Hour, Protected: true})
}

// hostRoom is what a room's pod runs. Each connection scores a point.
func hostRoom(ctx context.Context, pod cluster.Running) error {
	listener, err := pod.Listen("game")
	if err != nil {
		return fmt.Errorf("listening for the players of %s: %w", pod.Name, err)
	}

	for {
		player, err := listener.Accept()
		if err != nil {
			return fmt.Errorf("accepting a player of %s: %w", pod.Name, err)
		}

		servePlayer(ctx, pod, player)
	}
}

// servePlayer reads the name of the player's room. A player whose point was not stored gets no answer, and tries again.
func servePlayer(ctx context.Context, pod cluster.Running, player net.Conn) {
	defer player.Close()
	_ = player.SetReadDeadline(time.Now().Add(patience)) // if this fails, so does the read

	var room string
	if _, err := fmt.Fscanf(player, "%64s\n", &room); err != nil {
		return
	}

	if score, err := scorePoint(ctx, pod, room); err == nil {
		fmt.Fprintf(player, "%s on %s: score %d\n", pod.Env["MAP"], pod.Status.Node, score)
	}
}

// scorePoint adds one to the room's score in the store, and returns the new score.
func scorePoint(ctx context.Context, pod cluster.Running, room string) (int, error) {
	key := "/scores/" + room

	// A new room has no score yet, and begins at 0.
	saved, err := pod.KV.Get(ctx, key)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return 0, fmt.Errorf("reading the score of %s: %w", room, err)
	}
	score, _ := strconv.Atoi(string(saved.Value))
	score++

	// The write fails if the score has changed meanwhile, or if another pod has replaced this pod.
	unchanged := raftstore.IfRevision(saved.Mod)
	notReplaced := raftstore.If(pod.Fence)
	if _, err := pod.KV.Put(ctx, key, []byte(strconv.Itoa(score)), unchanged, notReplaced); err != nil {
		return 0, fmt.Errorf("storing the score of %s: %w", room, err)
	}

	return score, nil
}

func main() {
	ctx := context.Background()

	// Start three nodes in this process. A pod is given up within two seconds of its node's failure.
	config := cluster.Config{Run: hostRoom, Controllers: []workload.Controller{fleets}, Failover: 2 * time.Second}
	nodes := must(cluster.Local(ctx, cluster.LocalConfig{Node: config}))
	defer nodes.Close()
	node := nodes.Node("n1")

	// Start a fleet, and play in a room.
	must(fleets.Table(node.Store).Put(ctx, "desert", Fleet{Map: "desert", MaxRooms: 100}))
	host := playThreeTimes(ctx, node, "lobby")

	// Cut off the node that hosts the room.
	fmt.Println(host, "is cut off")
	nodes.Partition(host)

	// Play on, from a node that is still connected.
	if host == node.Name() {
		node = nodes.Node("n2")
	}
	playThreeTimes(ctx, node, "lobby")
}

// playThreeTimes scores three points, and returns the name of the room's node. While the room has no working pod, it
// tries again.
func playThreeTimes(ctx context.Context, node *cluster.Node, room string) (host string) {
	pools := fleets.Table(node.Store)
	for points := 0; points < 3; time.Sleep(50 * time.Millisecond) {
		pod, err := findRoom(ctx, pools, room)
		if err != nil {
			log.Printf("finding room %s: %v", room, err)
			continue
		}

		if answer, err := play(pod, room); err == nil {
			fmt.Print(answer)
			host = pod.Status.Node
			points++
		}
	}

	return host
}

// play connects to a room as a player outside the cluster does, and returns the room's answer.
func play(pod workload.Pod, room string) (string, error) {
	server, err := net.DialTimeout("tcp", pod.HostAddr("game").String(), patience)
	if err != nil {
		return "", err
	}
	defer server.Close()
	_ = server.SetDeadline(time.Now().Add(patience)) // if this fails, so does the read

	fmt.Fprintln(server, room)
	return bufio.NewReader(server).ReadString('\n')
}

// must returns v, or ends the program if err is not nil.
func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
