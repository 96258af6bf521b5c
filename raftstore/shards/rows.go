package shards

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore"
)

// The keys of a group, after its prefix.
const (
	settingsKey   = "settings" // a settingsRow
	membersPrefix = "members/" // by name: a memberRow, on the member's lease
	ownersPrefix  = "owners/"  // by shard: the owner's memberRow, on its lease
	keptPrefix    = "kept/"    // by name: a keptRow, with a TTL
)

// formatVersion covers the keys, the rows, and the mapping of keys to shards.
const formatVersion = 1

// currentRules is what a member announces in its row. Members must agree on the plan, so rules apply only while all
// announce them. A member that announces none knows neither the ages of tenures nor MaxShards.
const currentRules = 2

type settingsRow struct {
	Version int `json:"version"`
	Shards  int `json:"shards"`
}

type memberRow struct {
	Name      string `json:"name"`
	Addr      string `json:"addr,omitempty"`
	IsLeaving bool   `json:"leaving,omitempty"`
	Rules     int    `json:"rules,omitempty"`
	MaxShards int    `json:"maxShards,omitempty"`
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
	changed raftstore.Revision

	life context.Context // ends when a view without the key is published
	end  context.CancelFunc
}

func encode[T settingsRow | memberRow | keptRow](row T) []byte {
	value, _ := json.Marshal(row) // these types always encode
	return value
}

// decode returns the zero row for a damaged value. Such a member gets no shard, and such a shard has no owner.
// published is the key's row in the last view, or nil.
func decode[T memberRow | keptRow](kv raftstore.KV, published *stored[T]) *stored[T] {
	s := &stored[T]{lease: kv.Lease, created: kv.Create, changed: kv.Mod}
	if published.isSameKey(s) {
		s.life, s.end = published.life, published.end
	} else {
		s.life, s.end = context.WithCancel(context.Background())
	}

	if json.Unmarshal(kv.Value, &s.row) != nil {
		s.row = *new(T)
	}
	return s
}

// isSameKey reports whether both rows exist, and their key was not deleted between them.
func (s *stored[T]) isSameKey(other *stored[T]) bool {
	return s != nil && other != nil && s.created == other.created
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
