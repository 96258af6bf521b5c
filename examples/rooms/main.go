// Rooms hosts game rooms that keep their score, each on one node and never on two. The program cuts a room's node off,
// and the room goes on elsewhere.
package main

import (
	"bufio"
	"context"
	"errors"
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

// roomService gives each room's pod a DNS name: ROOM-0.rooms.default.svc.
var roomService = clusterparts.Service{
	Headless: true,
	Selector: clusterparts.Labels{"app": "room"},
	Ports:    []clusterparts.ServicePort{{Port: 7000}},
}

// rooms is a controller that keeps a set of pods for each Room in the store.
var rooms = workload.Owner[Room]{Prefix: "/rooms/", Set: setForRoom}

// setForRoom asks for one pod, which never runs on two nodes at once.
func setForRoom(room Room) (workload.Set, error) {
	pod := workload.Pod{
		AtMostOne: true,
		Service:   "rooms",
		Labels:    roomService.Selector,
		Env:       map[string]string{"MAP": room.Map},
		Ports:     []clusterparts.PodPort{{Name: "game", Port: 7000}},
	}
	return workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: pod}, nil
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

		// A player whose point was not stored gets no answer, and tries again.
		score, err := scorePoint(ctx, pod)
		if err == nil {
			fmt.Fprintf(player, "%s on %s: score %d\n", pod.Env["MAP"], pod.Status.Node, score)
		}
		player.Close()
	}
}

// scorePoint adds one to the room's score in the store, and returns the new score.
func scorePoint(ctx context.Context, pod cluster.Running) (int, error) {
	key := "/scores/" + pod.Name

	// A new room has no score yet, and begins at 0.
	saved, err := pod.KV.Get(ctx, key)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return 0, fmt.Errorf("reading the score of %s: %w", pod.Name, err)
	}
	score, _ := strconv.Atoi(string(saved.Value))
	score++

	// The write fails if the score has changed meanwhile, or if another pod has replaced this pod.
	unchanged := raftstore.IfRevision(saved.Mod)
	notReplaced := raftstore.If(pod.Fence)
	if _, err := pod.KV.Put(ctx, key, []byte(strconv.Itoa(score)), unchanged, notReplaced); err != nil {
		return 0, fmt.Errorf("storing the score of %s: %w", pod.Name, err)
	}

	return score, nil
}

func main() {
	ctx := context.Background()

	// Start three nodes in this process. A pod moves within two seconds of its node's failure.
	config := cluster.Config{Run: hostRoom, Controllers: []workload.Controller{rooms}, Failover: 2 * time.Second}
	nodes := must(cluster.Local(ctx, cluster.LocalConfig{Node: config}))
	defer nodes.Close()
	node := nodes.Node("n1")

	// Open a room, and play in it.
	must(node.Services.Put(ctx, "default/rooms", roomService))
	must(rooms.Table(node.Store).Put(ctx, "lobby", Room{Map: "desert"}))
	playThreeTimes(ctx, node)

	// Cut off the node that hosts the room.
	pod := must(node.Pods.Get(ctx, "default/lobby-0"))
	host := pod.Value.Status.Node
	fmt.Println(host, "is cut off")
	nodes.Partition(host)

	// Play on, from a node that is still connected.
	if host == node.Name() {
		node = nodes.Node("n2")
	}
	playThreeTimes(ctx, node)
}

// playThreeTimes scores three points. While the room starts or moves, it tries again.
func playThreeTimes(ctx context.Context, node *cluster.Node) {
	for points := 0; points < 3; {
		answer, err := play(ctx, node)
		if err == nil {
			fmt.Print(answer)
			points++
		}

		time.Sleep(50 * time.Millisecond)
	}
}

// play connects from a node to the room "lobby", and returns the room's answer.
func play(ctx context.Context, node *cluster.Node) (string, error) {
	room, err := node.Dialer.DialContext(ctx, "tcp", "lobby-0.rooms.default.svc:7000")
	if err != nil {
		return "", err
	}
	defer room.Close()

	return bufio.NewReader(room).ReadString('\n')
}

// must returns v, or ends the program if err is not nil.
func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
