// Package keyring encrypts Secrets. The store has the public half of each of the cluster's keys, so that any client can
// write a Secret. It has the private half only encrypted, once for each node. What opens that is the node's own key,
// which is never in the store.
package keyring

import (
	"crypto/ecdh"
	"crypto/fips140"
	"crypto/hpke"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// ErrLocked is state.ErrSecretLocked.
var ErrLocked = errors.New("cluster: this program does not have the key that the Secret is encrypted with; after a restore, a node needs its secrets.key")

var errFIPSOnly = fmt.Errorf("cluster: Secrets are encrypted with X25519, which GODEBUG=fips140=only forbids; "+
	"use fips140=on: %w", errors.ErrUnsupported)

// SeedSize is the number of random bytes that a node's key is made from.
const SeedSize = 32

func kem() hpke.KEM { return hpke.DHKEM(ecdh.X25519()) }

// PrivateKey is a key of a node or of the cluster. The zero value opens nothing.
type PrivateKey struct{ key hpke.PrivateKey }

// FromSeed returns a node's key, or the zero value for no seed, and if the program's FIPS mode forbids the key.
func FromSeed(seed []byte) PrivateKey {
	if len(seed) == 0 || fips140.Enforced() {
		return PrivateKey{}
	}
	key, _ := kem().DeriveKeyPair(seed) // X25519 takes any bytes
	return PrivateKey{key}
}

// Public returns the public half in base64, which also names the key. It is "" for the zero value.
func (k PrivateKey) Public() string {
	if k.key == nil {
		return ""
	}
	return base64.RawStdEncoding.EncodeToString(k.key.PublicKey().Bytes())
}

// Seal encrypts for a public key. The result opens only with the same purpose, so it cannot be copied to another row.
func Seal(public, purpose string, plain []byte) ([]byte, error) {
	if fips140.Enforced() {
		return nil, errFIPSOnly
	}

	raw, err := base64.RawStdEncoding.DecodeString(public)
	if err != nil {
		return nil, fmt.Errorf("cluster: reading a public key: %w", err)
	}
	key, err := kem().NewPublicKey(raw)
	if err != nil {
		return nil, fmt.Errorf("cluster: reading a public key: %w", err)
	}
	return hpke.Seal(key, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(purpose), plain)
}

// Open undoes Seal.
func (k PrivateKey) Open(purpose string, sealed []byte) ([]byte, error) {
	if k.key == nil {
		return nil, ErrLocked
	}
	return hpke.Open(k.key, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(purpose), sealed)
}

// Ring is the value under schema.Keyring. New Secrets are encrypted with its last key.
type Ring struct {
	Keys []Key `json:"keys"`
	// Nodes are likely to have copies. They spare a client the rows of all workers. Earlier versions drop them.
	Nodes []string `json:"nodes,omitempty"`
}

// Key is a key of the cluster.
type Key struct {
	Public string            `json:"public"`
	Copies map[string][]byte `json:"copies"` // of the private half, by the public key of the node that can open each
}

// Decode reads a stored ring. No bytes are an empty one.
func Decode(data []byte) (r Ring, err error) {
	if len(data) > 0 {
		if err := json.Unmarshal(data, &r); err != nil {
			return Ring{}, fmt.Errorf("cluster: reading the keys of Secrets: %w", err)
		}
	}
	return r, nil
}

// Encode is the opposite of Decode.
func (r Ring) Encode() []byte {
	data, _ := json.Marshal(r) // plain fields
	return data
}

// Current returns the last key, or the zero value.
func (r Ring) Current() Key {
	if len(r.Keys) == 0 {
		return Key{}
	}
	return r.Keys[len(r.Keys)-1]
}

// Add makes a new current key for the nodes with those public keys. It fails if none of them is valid.
func (r *Ring) Add(nodes []string) error {
	if fips140.Enforced() {
		return errFIPSOnly
	}

	private, err := kem().GenerateKey()
	if err != nil {
		return err
	}

	key := Key{Public: PrivateKey{private}.Public(), Copies: map[string][]byte{}}
	if !key.addCopies(PrivateKey{private}, nodes) {
		return errors.New("cluster: no node has a key for Secrets: none has joined, or all run an earlier version")
	}

	r.Keys = append(r.Keys, key)
	return nil
}

// Unlock returns the private half of one of the ring's keys. The error is ErrLocked.
func (r Ring) Unlock(public string, node PrivateKey) (PrivateKey, error) {
	i := slices.IndexFunc(r.Keys, func(k Key) bool { return k.Public == public })
	if i < 0 {
		return PrivateKey{}, ErrLocked
	}

	raw, err := node.Open(r.Keys[i].purpose(), r.Keys[i].Copies[node.Public()])
	if err != nil {
		return PrivateKey{}, ErrLocked
	}

	private, err := kem().NewPrivateKey(raw)
	if err != nil {
		return PrivateKey{}, ErrLocked
	}

	return PrivateKey{private}, nil
}

// Share gives nodes a copy of each key that one node can open, and reports whether any lacked one.
func (r Ring) Share(from PrivateKey, to []string) (changed bool) {
	for _, key := range r.Keys {
		if private, err := r.Unlock(key.Public, from); err == nil {
			changed = key.addCopies(private, to) || changed
		}
	}
	return changed
}

func (k Key) purpose() string { return "key " + k.Public }

// addCopies leaves out a node whose key is invalid, so that one bad row does not lock out the others.
func (k Key) addCopies(private PrivateKey, nodes []string) (added bool) {
	raw, _ := private.key.Bytes() // it is in memory
	for _, node := range nodes {
		if k.Copies[node] != nil {
			continue
		}
		if sealed, err := Seal(node, k.purpose(), raw); err == nil {
			k.Copies[node], added = sealed, true
		}
	}

	return added
}
