package schema

import (
	"encoding/json"
	"iter"
	"maps"

	"github.com/clusterparts/clusterparts/raftstore"
)

// ServerRowsTx yields the servers' rows under Nodes. It does not read those of workers, which are many and would keep making the
// transaction conflict. A cluster that has workers has an authority, whose grants name the servers.
func ServerRowsTx(tx *raftstore.Tx) iter.Seq[raftstore.KV] {
	if _, err := tx.Get(HasWorkers); err != nil {
		return tx.Range(raftstore.Range{Prefix: Nodes})
	}
	rows := map[string]raftstore.KV{}
	for kv := range tx.Range(raftstore.Range{Prefix: Grants}) {
		var g struct{ Role, Name string }
		if json.Unmarshal(kv.Value, &g) != nil || g.Role != "server" {
			continue
		}
		if row, err := tx.Get(Nodes + g.Name); err == nil {
			rows[g.Name] = row
		}
	}
	return maps.Values(rows)
}
