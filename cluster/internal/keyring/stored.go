package keyring

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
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

// NodesTx returns the public keys of the nodes that have a row, and of those among them that are not Lost.
func NodesTx(tx *raftstore.Tx) (all, present []string) {
	for kv := range schema.ServerRowsTx(tx) {
		var row struct {
			Status struct{ State, SecretKey string }
		}
		if json.Unmarshal(kv.Value, &row) != nil || row.Status.SecretKey == "" {
			continue
		}
		if all = append(all, row.Status.SecretKey); row.Status.State != "Lost" {
			present = append(present, row.Status.SecretKey)
		}
	}
	return all, present
}

// ShareTx gives all nodes a copy of the keys that this one can open.
func ShareTx(tx *raftstore.Tx, node PrivateKey) error {
	ring, err := ReadTx(tx)
	if all, _ := NodesTx(tx); err == nil && ring.Share(node, all) {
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
		_, _ = rand.Read(seed) // it never fails
		err = WriteSynced(path, seed)
	case err == nil && len(seed) != SeedSize:
		err = fmt.Errorf("%s %w: it has %d bytes, not %d", path, ErrBadFile, len(seed), SeedSize)
	}
	if err != nil {
		return nil, err
	}
	return seed, nil
}

// WriteSynced syncs the directory too: on a cluster of one, all Secrets depend on this file.
func WriteSynced(path string, data []byte) error {
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	if dir, err := os.Open(filepath.Dir(path)); err == nil {
		_ = dir.Sync() // Windows cannot
		dir.Close()
	}
	return nil
}
