package shards

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The keys of a group, after its prefix.
const (
	settingsKey   = "settings" // a settingsRow
	membersPrefix = "members/" // by name: a memberRow, on the member's lease
	ownersPrefix  = "owners/"  // by shard: the owner's memberRow, on its lease
	keptPrefix    = "kept/"    // by name: a keptRow, with a TTL
)

// formatVersion covers the keys, the rows, the mapping of keys to shards, and the plan, on which members must agree.
const formatVersion = 1

type settingsRow struct {
	Version int `json:"version"`
	Shards  int `json:"shards"`
}

type memberRow struct {
	Name      string `json:"name"`
	Addr      string `json:"addr,omitempty"`
	IsLeaving bool   `json:"leaving,omitempty"`
}

// keptRow has the shards that wait for a member that has stopped.
type keptRow struct {
	Shards []int `json:"shards"`
}

// stored is a row with what the store knows about it.
type stored[T any] struct {
	row     T
	lease   raftstore.LeaseID
	created raftstore.Revision
}

func encode[T settingsRow | memberRow | keptRow](row T) []byte {
	value, _ := json.Marshal(row) // these types always encode
	return value
}

// decode returns the zero row for a damaged value. Such a member gets no shard, and such a shard has no owner.
func decode[T memberRow | keptRow](kv raftstore.KV) *stored[T] {
	s := &stored[T]{lease: kv.Lease, created: kv.Create}
	if json.Unmarshal(kv.Value, &s.row) != nil {
		s.row = *new(T)
	}
	return s
}

// view has the rows of a group at one revision. It does not change once it is published.
type view struct {
	revision raftstore.Revision
	members  map[string]*stored[memberRow]
	kept     map[string]*stored[keptRow]
	owners   []*stored[memberRow] // by shard; nil if there is no row
}

func newView(shards int) *view {
	return &view{
		members: map[string]*stored[memberRow]{},
		kept:    map[string]*stored[keptRow]{},
		owners:  make([]*stored[memberRow], shards),
	}
}

func (v *view) clone() *view {
	return &view{members: maps.Clone(v.members), kept: maps.Clone(v.kept), owners: slices.Clone(v.owners)}
}

// apply takes a Put or a Delete. key is without the group's prefix.
func (v *view) apply(key string, event clusterparts.Event[raftstore.KV]) error {
	isPut := event.Op == clusterparts.Put
	if key == settingsKey && isPut {
		return checkSettings(event.Value.Value, len(v.owners))
	}

	if name, ok := strings.CutPrefix(key, membersPrefix); ok {
		setRow(v.members, name, event)
	}
	if name, ok := strings.CutPrefix(key, keptPrefix); ok {
		setRow(v.kept, name, event)
	}

	if number, ok := strings.CutPrefix(key, ownersPrefix); ok {
		shard, err := strconv.Atoi(number)
		switch {
		case err != nil || shard < 0 || shard >= len(v.owners): // the settings will tell why
		case isPut:
			v.owners[shard] = decode[memberRow](event.Value)
		default:
			v.owners[shard] = nil
		}
	}

	return nil
}

func setRow[T memberRow | keptRow](rows map[string]*stored[T], name string, event clusterparts.Event[raftstore.KV]) {
	if event.Op == clusterparts.Put {
		rows[name] = decode[T](event.Value)
	} else {
		delete(rows, name)
	}
}

func checkSettings(value []byte, shards int) error {
	var settings settingsRow
	err := json.Unmarshal(value, &settings)
	switch {
	case err != nil:
		return fmt.Errorf("decoding its settings: %w", err)
	case settings.Version != formatVersion:
		return fmt.Errorf("%w: its rows have format %d, and this program knows %d",
			raftstore.ErrVersion, settings.Version, formatVersion)
	case settings.Shards != shards:
		return fmt.Errorf("%w: it has %d, and Config.Shards is %d", ErrShardCount, settings.Shards, shards)
	}
	return nil
}
