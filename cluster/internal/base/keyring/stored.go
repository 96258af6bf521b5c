package keyring

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ReadTx returns the stored ring.
func ReadTx(tx *raftstore.Tx) (Ring, error) {
	kv, err := tx.Get(schema.Keyring)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return Ring{}, err
	}
	return Decode(kv.Value)
}

type nodeRow struct {
	Status struct{ State, SecretKey string }
}

// NodesTx returns the public keys of the nodes that have a row, and notes their names in the ring. A client, whose key
// is zero, reads only the rows, since its permissions may allow no more.
func (r *Ring) NodesTx(tx *raftstore.Tx, own PrivateKey) (keys []string) {
	rows := tx.Range(raftstore.Range{Prefix: schema.Nodes})
	r.Nodes = nil
	if own.Public() != "" {
		rows = schema.ServerRowsTx(tx)
	}

	for kv := range rows {
		var row nodeRow
		if json.Unmarshal(kv.Value, &row) == nil && row.Status.SecretKey != "" {
			keys, r.Nodes = append(keys, row.Status.SecretKey), append(r.Nodes, kv.Key[len(schema.Nodes):])
		}
	}

	return keys
}

// IsHeldTx reports whether a node that is not Lost has the current key.
func (r Ring) IsHeldTx(tx *raftstore.Tx) bool {
	holds := func(name string) bool {
		var row nodeRow
		kv, _ := tx.Get(schema.Nodes + name)
		return json.Unmarshal(kv.Value, &row) == nil && row.Status.State != "Lost" &&
			r.Current().Copies[row.Status.SecretKey] != nil
	}

	if slices.ContainsFunc(r.Nodes, holds) {
		return true
	}

	r.NodesTx(tx, PrivateKey{})
	return slices.ContainsFunc(r.Nodes, holds)
}

// ShareTx gives all nodes a copy of the keys that this one can open.
func ShareTx(tx *raftstore.Tx, node PrivateKey) error {
	ring, err := ReadTx(tx)
	before := ring.Nodes
	if all := ring.NodesTx(tx, node); err == nil && (ring.Share(node, all) || !slices.Equal(before, ring.Nodes)) {
		tx.Put(schema.Keyring, ring.Encode())
	}
	return err
}

// ErrBadFile means that the file of a node's key is there, and is none.
var ErrBadFile = errors.New("is not a node's key")

// LoadSeed reads the file of a node's key, or makes it.
func LoadSeed(path string) ([]byte, error) {
	seed, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		seed = make([]byte, SeedSize)
		_, _ = rand.Read(seed)                   // it never fails
		err = atomicfile.WriteSynced(path, seed) // on a cluster of one, all Secrets depend on this file
	case err == nil && len(seed) != SeedSize:
		err = fmt.Errorf("%s %w: it has %d bytes, not %d", path, ErrBadFile, len(seed), SeedSize)
	}

	if err != nil {
		return nil, err
	}

	return seed, nil
}
