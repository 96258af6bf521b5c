package trust

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// WorkerGrant is a row under schema.WorkerTokens or schema.WorkerKeys. A worker has no certificate: its server looks
// its key up.
type WorkerGrant struct {
	Grant
	ID string `json:"id"`
	// Node is the row that each worker of a token begins with, without its name.
	Node json.RawMessage `json:"node,omitempty"`
}

// Getter reads a key of the store.
type Getter func(key string) (raftstore.KV, error)

// ReadWorkerGrant returns the row under a store key if it has that ID and is good now. Errors: ErrUnknown, ErrExpired,
// ErrRevoked, and those of get.
func ReadWorkerGrant(get Getter, key, id string) (g WorkerGrant, err error) {
	// A revocation is among the Grants, since those outlast a restore.
	if kv, err := get(schema.Grants + id); err == nil && DecodeGrant(kv.Value).Revoked {
		return g, ErrRevoked
	}

	kv, err := get(key)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return g, err
	} else if json.Unmarshal(kv.Value, &g) != nil || g.ID != id {
		return g, ErrUnknown
	}

	return g, g.Check(time.Now())
}

// ErrCloned is cluster.ErrCloned.
var ErrCloned = errors.New("cluster: another machine has this worker's key")

// StoreKey returns where the row belongs.
func (g WorkerGrant) StoreKey() string {
	if g.Token {
		return schema.WorkerTokens + g.ID
	}
	return schema.WorkerKeys + g.Name
}

// PutTx stores the row.
func (g WorkerGrant) PutTx(tx *raftstore.Tx) {
	data, _ := json.Marshal(g) // plain fields
	tx.Put(g.StoreKey(), data)
}

// RevokeTx refuses the token or the key for good.
func (g WorkerGrant) RevokeTx(tx *raftstore.Tx) {
	var stored WorkerGrant
	if kv, _ := tx.Get(g.StoreKey()); json.Unmarshal(kv.Value, &stored) == nil && stored.ID == g.ID {
		// Another worker may have the name.
		tx.Delete(g.StoreKey())
		if !g.Token {
			CloseTunnelsTx(tx, g.Name)
		}
	}

	g.Revoked = true
	PutGrantTx(tx, g.ID, g.Grant)
}

// DropWorkerTx deletes a worker's key. A token for its name goes with it, or it could come back without what an
// operator has put in its row.
func DropWorkerTx(tx *raftstore.Tx, name string) {
	kv, err := tx.Get(schema.WorkerKeys + name)
	if err != nil {
		return
	}
	tx.Delete(kv.Key)
	if token, _ := tx.Get(schema.WorkerTokens + DecodeGrant(kv.Value).JoinedWith); DecodeGrant(token.Value).Name != "" {
		tx.Delete(token.Key)
	}
}

// CloseTunnelsTx takes from a worker's row what makes the other nodes accept its packets through a tunnel.
func CloseTunnelsTx(tx *raftstore.Tx, name string) {
	var row, status map[string]json.RawMessage // package state, which has the type, imports this one
	kv, _ := tx.Get(schema.Nodes + name)
	if json.Unmarshal(kv.Value, &row) != nil || json.Unmarshal(row["status"], &status) != nil {
		return
	}
	if string(status["worker"]) != "true" || status["tunnel"] == nil && status["vxlan"] == nil {
		return
	}

	delete(status, "tunnel")
	delete(status, "vxlan")
	row["status"], _ = json.Marshal(status) // it was JSON
	data, _ := json.Marshal(row)
	tx.Put(kv.Key, data)
}
