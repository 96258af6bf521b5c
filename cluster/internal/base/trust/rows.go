package trust

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// StoredAuthority is the value under schema.Authority. As with Secrets, a backup opens only with the key of one of the
// nodes.
type StoredAuthority struct {
	Lineage Lineage           `json:"lineage"`
	Copies  map[string][]byte `json:"copies"` // of the key's seed, by the public key of the node that can open each
}

const sealPurpose = "authority"

// DecodeAuthority returns the zero value for a row that is missing or damaged. Any server then writes it again.
func DecodeAuthority(data []byte) (s StoredAuthority) {
	if json.Unmarshal(data, &s) != nil {
		return StoredAuthority{}
	}
	return s
}

// ReadAuthorityTx is DecodeAuthority of the row. An error of the store fails the transaction.
func ReadAuthorityTx(tx *raftstore.Tx) StoredAuthority {
	kv, _ := tx.Get(schema.Authority)
	return DecodeAuthority(kv.Value)
}

// Unlock returns the authority, or nil if the node has no copy.
func (s StoredAuthority) Unlock(node keyring.PrivateKey) *Authority {
	seed, _ := node.Open(sealPurpose, s.Copies[node.Public()])
	a, _ := OpenAuthority(s.Lineage, seed)
	return a
}

// PutAuthorityTx stores an authority with a copy for the writer, for each node that has a row and is not shut out, and
// for those that kept has.
func PutAuthorityTx(tx *raftstore.Tx, a *Authority, writer keyring.PrivateKey, kept map[string][]byte) {
	nodes, grants := append(secretKeysOfTLS(tx), writer.Public()), ReadGrantsTx(tx)
	for node := range kept {
		nodes = append(nodes, node)
	}

	for kv := range schema.ServerRowsTx(tx) {
		var row struct{ Status struct{ SecretKey string } }
		if json.Unmarshal(kv.Value, &row) == nil && grants.HasServer(strings.TrimPrefix(kv.Key, schema.Nodes)) {
			nodes = append(nodes, row.Status.SecretKey)
		}
	}

	s := StoredAuthority{Lineage: a.Lineage}
	s.addCopies(a, nodes)
	s.putTx(tx)
}

func (s *StoredAuthority) addCopies(a *Authority, nodes []string) (added bool) {
	if s.Copies == nil {
		s.Copies = map[string][]byte{}
	}

	for _, node := range nodes {
		if s.Copies[node] != nil {
			continue
		}
		if sealed, err := keyring.Seal(node, sealPurpose, a.Key.Seed()); err == nil {
			// A node without a key asks another server.
			s.Copies[node], added = sealed, true
		}
	}

	return added
}

func (s StoredAuthority) putTx(tx *raftstore.Tx) {
	data, _ := json.Marshal(s) // plain fields
	tx.Put(schema.Authority, data)
}

// HasServer reports whether a server of that name has a key that is not revoked.
func (all Grants) HasServer(name string) bool {
	for _, g := range all {
		if g.IsServer(name) && !g.Revoked {
			return true
		}
	}
	return false
}

// IsServer reports whether the key is that of the named server.
func (g Grant) IsServer(name string) bool { return !g.Token && g.Role == Server && g.Name == name }

// DecodeGrant takes a damaged row for a revoked one.
func DecodeGrant(data []byte) (g Grant) {
	if json.Unmarshal(data, &g) != nil {
		return Grant{Revoked: true}
	}
	return g
}

// ReadGrantTx returns ErrUnknown if there is none.
func ReadGrantTx(tx *raftstore.Tx, id string) (Grant, error) {
	kv, err := tx.Get(schema.Grants + id)
	if errors.Is(err, raftstore.ErrNotFound) {
		return Grant{}, ErrUnknown
	} else if err != nil {
		return Grant{}, fmt.Errorf("cluster: reading a credential: %w", err)
	}
	return DecodeGrant(kv.Value), nil
}

// ReadGrantsTx returns all grants.
func ReadGrantsTx(tx *raftstore.Tx) Grants {
	all := Grants{}
	for kv := range tx.Range(raftstore.Range{Prefix: schema.Grants}) {
		all[strings.TrimPrefix(kv.Key, schema.Grants)] = DecodeGrant(kv.Value)
	}
	return all
}

// PutGrantTx stores a grant.
func PutGrantTx(tx *raftstore.Tx, id string, g Grant) {
	data, _ := json.Marshal(g) // plain fields
	tx.Put(schema.Grants+id, data)
}

// RevokeTx revokes grants.
func RevokeTx(tx *raftstore.Tx, grants Grants) {
	for id, g := range grants {
		if !g.Revoked {
			g.Revoked = true
			PutGrantTx(tx, id, g)
		}
	}
}
