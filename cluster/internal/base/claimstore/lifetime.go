package claimstore

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// storedClaim is the value of a claim's key.
type storedClaim struct {
	service.Claim

	// Row is the key of the owner's row, if that has a TTL. The claim is void once the row is gone. It has no TTL of
	// its own, since Store.Touch can prolong the row alone.
	Row string `json:"row,omitempty"`
}

// isVoid reports whether the row that a claim was made for has expired. A later row with that key is another owner.
func (s storedClaim) isVoid(tx *raftstore.Tx, kv raftstore.KV) bool {
	if s.Row == "" || kv.Mod == 0 {
		return false
	}

	row, err := tx.Get(s.Row)
	return errors.Is(err, raftstore.ErrNotFound) || err == nil && row.Create > kv.Mod
}

// MayBeVoid reports whether the value of a claim's key names a row with a TTL, with which the claim ends.
func MayBeVoid(value []byte) bool {
	var stored storedClaim
	return json.Unmarshal(value, &stored) == nil && stored.Row != ""
}

// followRow makes the claims that their owner holds end together with the owner's row.
func (c Claims) followRow(tx *raftstore.Tx, claims []service.Claim, row raftstore.KV) error {
	for _, claim := range claims {
		kv, err := tx.Get(c.Prefix + claim.Key())
		if errors.Is(err, raftstore.ErrNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("reading the claim to %s: %w", claim.Key(), err)
		}

		var stored storedClaim
		if json.Unmarshal(kv.Value, &stored) != nil || stored.Claim != claim {
			continue
		}

		stored.Row = ""
		if !row.Expires.IsZero() {
			stored.Row = row.Key
		}

		data, _ := json.Marshal(stored) // it has only plain fields
		isNew := kv.Mod == 0            // and may have the TTL of the whole transaction
		if isNew || kv.Lease != row.Lease || !bytes.Equal(data, kv.Value) {
			tx.Delete(kv.Key) // so that the put keeps no expiry
			tx.Put(kv.Key, data, raftstore.OnLease(row.Lease))
		}
	}

	return nil
}
