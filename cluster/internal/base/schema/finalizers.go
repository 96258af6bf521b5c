package schema

import (
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// AwaitFinalizersTx reports whether the object of a row has finalizers. If so, the object gets a deletionTimestamp, and
// the API server removes the row with the last finalizer.
func AwaitFinalizersTx(tx *raftstore.Tx, row raftstore.KV) bool {
	kv, _ := tx.Get(Sides + row.Key) // an error of the store also fails the transaction
	isOfEarlierRow := kv.Mod != 0 && kv.Mod < row.Create
	if isOfEarlierRow {
		return false
	}

	var side, meta map[string]json.RawMessage
	if json.Unmarshal(kv.Value, &side) != nil || json.Unmarshal(side["metadata"], &meta) != nil {
		return false
	}
	if meta["finalizers"] == nil {
		return false
	}

	if meta["deletionTimestamp"] == nil {
		// All that is encoded here has been decoded, or is a string.
		meta["deletionTimestamp"], _ = json.Marshal(time.Now().UTC().Format(time.RFC3339))
		meta["deletionGracePeriodSeconds"] = json.RawMessage("0")
		side["metadata"], _ = json.Marshal(meta)
		marked, _ := json.Marshal(side)
		tx.Put(kv.Key, marked)
	}

	return true
}
