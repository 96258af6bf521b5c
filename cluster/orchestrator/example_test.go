package orchestrator_test

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Settings is the section "custom" of /etc/arcade.yaml.
type Settings struct {
	Image string `json:"image"`
}

func (s *Settings) Validate() error {
	if s.Image == "" {
		return errors.New("image must not be empty")
	}
	return nil
}

var settings = Settings{Image: "registry.cluster.local/game:1"}

// Room is a row of the table of rooms, and the spec of the kind Room.
type Room struct {
	Map     string `json:"map"`
	Servers int    `json:"servers"`
}

// rooms is the controller. It keeps a set of pods for each room.
var rooms = workload.Owner[Room]{
	Prefix: "/rooms/",
	Set: func(room Room) (workload.Set, error) {
		if room.Servers > 10 {
			return workload.Set{}, errors.New("a room has at most 10 servers")
		}

		pod := workload.Pod{Image: settings.Image, Env: map[string]string{"MAP": room.Map}}
		return workload.Set{Replicas: room.Servers, Pod: pod}, nil
	},
}

func kinds(node *cluster.Node) []apiserver.Kind {
	return []apiserver.Kind{apiserver.KindOf(rooms.Table(node.Store), "arcade.example/v1", "Room")}
}

type listFlags struct {
	onlyMap string
}

var roomList = orchestrator.Command{
	Name:    "room list",
	Summary: "list the rooms and their servers",
	Flags: func(flags *flag.FlagSet) any {
		f := new(listFlags)
		flags.StringVar(&f.onlyMap, "map", "", "list only the rooms with this `map`")
		return f
	},
	Serve: listRooms,
}

// listRooms runs in the node. What it prints appears in the caller's terminal.
func listRooms(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
	flags := call.Flags.(*listFlags)
	table := rooms.Table(node.Store)

	for row, err := range table.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the rooms: %w", err)
		}

		room := row.Value
		if flags.onlyMap != "" && room.Map != flags.onlyMap {
			continue
		}

		status, err := table.Status(ctx, row.Key)
		if err != nil {
			return fmt.Errorf("reading the status of room %s: %w", row.Key, err)
		}

		fmt.Fprintf(call.Stdout, "%s: map %s, %d of %d servers ready\n", row.Key, room.Map, status.Ready, room.Servers)
	}

	return nil
}

func Example() {
	orchestrator.Main(orchestrator.Options{
		Name:        "arcade",
		Settings:    &settings,
		Controllers: []workload.Controller{rooms},
		Kinds:       kinds,
		Commands:    []orchestrator.Command{roomList},
	})
}
