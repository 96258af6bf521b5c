package scenarios

import (
	"bytes"
	"encoding/gob"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type gameRoom struct {
	Map     string        `json:"map"`
	Players int           `json:"players,omitempty"`
	Round   time.Duration `json:"round"`
	Tags    []string      `json:"tags"`
	Next    *gameRoom     `json:"next,omitempty"`
	Secret  string        `json:"-"`
}

func TestKindOfATable(t *testing.T) {
	const path = "/apis/game.example/v1/rooms"
	var rooms *table.Table[gameRoom]
	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) {
		rooms = table.New[gameRoom](c.Node.Store, "/rooms/")
		rooms.Codec.Decode = func(data []byte, r *gameRoom) error {
			return gob.NewDecoder(bytes.NewReader(data)).Decode(r)
		}

		rooms.Codec.Encode = func(r gameRoom) ([]byte, error) {
			var b bytes.Buffer
			err := gob.NewEncoder(&b).Encode(r)
			return b.Bytes(), err
		}

		rooms.Admit = func(_ *raftstore.Tx, _ string, old, r *gameRoom) error {
			if r == nil && old.Players > 0 {
				return errors.New("it has players")
			} else if r != nil && r.Map == "" {
				return &clusterparts.FieldError{Path: "map", Reason: "is required"}
			}
			return nil
		}

		c.Kinds = []apiserver.Kind{apiserver.KindOf(rooms, "game.example/v1", "Room")}
	}}, func(t *testing.T, c *servertest.Cluster) {
		since := c.Get(path).GetResourceVersion()
		_, err := rooms.Put(t.Context(), "lobby", gameRoom{Map: "dust", Round: time.Minute, Secret: "kept"})
		if err != nil {
			t.Fatal(err)
		}

		expectMembers(t, c.Watch(path + "?resourceVersion=" + since)[0], "type=ADDED", "object.spec.map=dust",
			"object.spec.Secret=<nil>")
		expectMembers(t, getAsTable(c, path+"?fieldSelector=spec.map=dust"), "rows.0.cells=[lobby dust 0 1m0s 1s]")
		expectMembers(t, c.Do("MERGE", path+"/lobby", `metadata: {labels: {a: b}}`), "metadata.generation=1")
		applied := c.Do("APPLY", path+"/lobby?fieldManager=m",
			`{apiVersion: game.example/v1, kind: Room, spec: {players: 3, next: {map: ice}}}`)
		expectMembers(t, applied, "metadata.generation=2", "metadata.labels.a=b")
		if row, err := rooms.Get(t.Context(), "lobby"); err != nil || row.Value.Players != 3 ||
			row.Value.Secret != "kept" || row.Value.Next.Map != "ice" {
			t.Errorf("the row is %+v, %v", row, err)
		}

		c.Refused(403, "it has players", "DELETE", path+"/lobby", "")
		c.Refused(422, "is required", "POST", path, `metadata: {name: b}`)
		c.Refused(400, "spec.players", "POST", path, `{metadata: {name: b}, spec: {players: many}}`)
		expectWarned(t, c.Do("POST", path+"?dryRun=All", `{metadata: {name: b}, spec: {map: m, odd: 1}}`), "spec.odd")
		c.Do("POST", path, `{metadata: {name: b, finalizers: [game.example/hold]}, spec: {map: m}}`)
		c.Do("DELETE", path+"/b", "")
		c.Do("MERGE", path+"/b", `metadata: {finalizers: []}`)
		expectMembers(t, c.Get(path), "items.#=1")
		c.Refused(422, "must differ",
			"POST", crdPath, strings.NewReplacer("shop.", "game.", "Gizmo", "Room").Replace(gizmoDefinition))

		node, good := c.Nodes()[0], apiserver.KindOf(rooms, "game.example/v1", "Room")
		for text, bad := range map[string]apiserver.Kind{
			"KindOf":        {},
			"shares a name": good,
			"overlaps":      apiserver.KindOf(node.Sets, "game.example/v1", "Set"),
			"apiVersion":    apiserver.KindOf(rooms, "v1", "Hall"),
			"DNS label":     apiserver.KindOf(rooms, "game.example/v1", "A hall"),
		} {
			_, err := apiserver.Open(apiserver.Config{Node: node, Kinds: []apiserver.Kind{good, bad}})
			fault, _ := errors.AsType[*clusterparts.FieldError](err)
			if fault == nil || fault.Path != "Kinds[1]" || !strings.Contains(fault.Reason, text) {
				t.Errorf("%s: %v", text, err)
			}
		}
	})
}

func TestKindOfAnOwner(t *testing.T) {
	scale.Gate(t)

	const path = "/apis/game.example/v1/namespaces/default/matches"
	owner := workload.Owner[gameRoom]{
		Prefix: "/matches/",
		Set:    func(r gameRoom) (workload.Set, error) { return workload.Set{Replicas: r.Players}, nil },
	}
	cfg := servertest.Config{Server: func(c *apiserver.Config) {
		c.Kinds = []apiserver.Kind{apiserver.KindOf(owner.Table(c.Node.Store), "game.example/v1", "Match")}
	}}

	cfg.Cluster.Node.Controllers = append(cfg.Cluster.Node.Controllers, owner)
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		matches := owner.Table(c.Nodes()[0].Store)
		if _, err := matches.Put(t.Context(), "final", gameRoom{Players: 1}); err != nil {
			t.Fatal(err)
		}

		c.Await(path+"/final", "status.state", "Complete")
		expectMembers(t, c.Do("MERGE", path+"/final", `spec: {players: 2}`), "status.state=Progressing")
		c.Await(path+"/final", "status.ready", "2")
		expectMembers(t, getAsTable(c, path), "rows.#=1", "rows.0.cells.1=2/2")
		expectWarned(t, c.Do("MERGE", path+"/final", `status: {ready: 9}`), "status is ignored")
		c.Refused(422, "replicas", "MERGE", path+"/final", `spec: {players: -1}`)

		c.Do("POST", "/api/v1/namespaces", `metadata: {name: cup}`)
		c.Do("POST", strings.Replace(path, "default", "cup", 1), `{metadata: {name: first}, spec: {players: 1}}`)
		if _, err := matches.Wait(t.Context(), "cup/first"); err != nil {
			t.Fatal(err)
		}

		const first, cupPods = "/apis/game.example/v1/namespaces/cup/matches/first", "/api/v1/namespaces/cup/pods"
		held, before := c.Do("MERGE", first, "metadata: {finalizers: [game.example/save]}"), c.Get(cupPods)
		wantAt(t, before, "items.0.metadata.ownerReferences.0.kind", "Match",
			"items.0.metadata.ownerReferences.0.uid", string(held.GetUID()))
		c.Do("DELETE", "/api/v1/namespaces/cup", "")

		for _, ev := range c.Watch(cupPods + "?resourceVersion=" + before.GetResourceVersion()) {
			if ev.At("type") == "ADDED" {
				t.Fatal("a deleted match gets new pods")
			}
		}

		c.Do("MERGE", first, "metadata: {finalizers: null}")
		c.Await("/apis/game.example/v1/matches", "items.#", "1")
	})
}
