package packet

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
)

// ErrKey means that a key is invalid, or in the wrong state for the operation.
var ErrKey = errors.New("membership: wrong key")

// MaxKeys is the capacity of a Keyring.
const MaxKeys = 8

// Plaintext stands for "no encryption" among keys. Its length is that of no AES key.
const Plaintext = "plaintext"

// CheckKey returns ErrKey unless key is a valid AES key or Plaintext.
func CheckKey(key []byte) error {
	_, err := newCipherKey(key)
	return err
}

// KeyOp is a step of a key rotation. Its values are part of the wire format.
type KeyOp byte

// The key operations.
const (
	CheckInstalled  KeyOp = 1 + iota // fails unless the key is in the ring
	CheckNotPrimary                  // fails if the key is the one that encrypts
	AddKey
	UseKey
	RemoveKey
)

// Keyring encrypts with its first key and decrypts with any. It is copy-on-write, and safe for concurrent use.
type Keyring struct{ keys atomic.Pointer[[]cipherKey] }

type cipherKey struct {
	key  []byte
	aead cipher.AEAD // nil for Plaintext
}

func (k cipherKey) isCipher() bool    { return k.aead != nil }
func (k cipherKey) isPlaintext() bool { return k.aead == nil }

func newCipherKey(key []byte) (cipherKey, error) {
	if string(key) == Plaintext {
		return cipherKey{key: []byte(Plaintext)}, nil
	}

	b, err := aes.NewCipher(key)
	if err != nil {
		return cipherKey{}, fmt.Errorf("%w: %w", ErrKey, err)
	}

	a, err := cipher.NewGCMWithRandomNonce(b)
	if err != nil {
		return cipherKey{}, fmt.Errorf("%w: %w", ErrKey, err)
	}

	return cipherKey{bytes.Clone(key), a}, nil
}

// NewKeyring returns a ring with keys that pass CheckKey, or nil if there are none.
func NewKeyring(keys [][]byte) (*Keyring, error) {
	if len(keys) == 0 {
		return nil, nil
	}

	all := make([]cipherKey, len(keys))
	for i, key := range keys {
		var err error
		all[i], err = newCipherKey(key)
		if err != nil {
			return nil, err
		}
	}

	k := &Keyring{}
	k.keys.Store(&all)
	return k, nil
}

// Replace exchanges all keys at once. There must be at least one.
func (k *Keyring) Replace(keys [][]byte) error {
	next, err := NewKeyring(keys)
	if err != nil {
		return err
	}

	k.keys.Store(next.keys.Load())
	return nil
}

// Encrypts reports whether outgoing traffic is encrypted. A nil ring holds Plaintext alone.
func (k *Keyring) Encrypts() bool { return k != nil && (*k.keys.Load())[0].isCipher() }

// Decrypts reports whether the ring has a key other than Plaintext.
func (k *Keyring) Decrypts() bool {
	return k != nil && slices.ContainsFunc(*k.keys.Load(), cipherKey.isCipher)
}

// AcceptsPlaintext reports whether incoming traffic may be unencrypted.
func (k *Keyring) AcceptsPlaintext() bool {
	return k == nil || slices.ContainsFunc(*k.keys.Load(), cipherKey.isPlaintext)
}

// snapshotKeys returns a ring that later operations do not change.
func (k *Keyring) snapshotKeys() *Keyring {
	if k == nil {
		return nil
	}
	s := &Keyring{}
	s.keys.Store(k.keys.Load())
	return s
}

// Seal encrypts plain with the first key other than Plaintext, which must exist, and appends nonce and ciphertext to
// dst.
func (k *Keyring) Seal(dst, plain, additional []byte) []byte {
	keys := *k.keys.Load()
	return keys[slices.IndexFunc(keys, cipherKey.isCipher)].aead.Seal(dst, nil, plain, additional)
}

// SealsWith reports whether key is the one that Seal uses.
func (k *Keyring) SealsWith(key []byte) bool {
	keys := *k.keys.Load()
	at := slices.IndexFunc(keys, cipherKey.isCipher)
	return at >= 0 && bytes.Equal(keys[at].key, key)
}

// Open decrypts with whichever key fits.
func (k *Keyring) Open(sealed, additional []byte) ([]byte, bool) {
	for _, s := range *k.keys.Load() {
		if s.isPlaintext() {
			continue
		}
		if b, err := s.aead.Open(nil, nil, sealed, additional); err == nil {
			return b, true
		}
	}
	return nil, false
}

// Apply performs a key operation. All operations are idempotent.
func (k *Keyring) Apply(op KeyOp, key []byte) error { return k.applyKeyOp(op, key, true) }

// ApplyUntrusted is Apply for a request that was not encrypted with a key of the ring. If the ring has secret keys,
// such a request changes it only if it names one of them.
func (k *Keyring) ApplyUntrusted(op KeyOp, key []byte) error { return k.applyKeyOp(op, key, false) }

func (k *Keyring) applyKeyOp(op KeyOp, key []byte, trusted bool) error {
	for {
		old := k.keys.Load()
		keys := slices.Clone(*old)
		at := slices.IndexFunc(keys, func(s cipherKey) bool { return subtle.ConstantTimeCompare(s.key, key) == 1 })
		switch {
		case op == AddKey && at < 0:
			if len(keys) >= MaxKeys {
				return fmt.Errorf("%w: %d keys are already installed", ErrKey, MaxKeys)
			}
			s, err := newCipherKey(key)
			if err != nil {
				return err
			}
			keys = append(keys, s)
		case op == AddKey, op == RemoveKey && at < 0, op == CheckNotPrimary && at != 0:
			return nil
		case at < 0:
			return fmt.Errorf("%w: it is not installed", ErrKey)
		case op == CheckInstalled:
			return nil
		case op == UseKey:
			keys[0], keys[at] = keys[at], keys[0]
		case at == 0:
			return fmt.Errorf("%w: it is in use", ErrKey)
		case op == RemoveKey:
			keys = slices.Delete(keys, at, at+1)
		default:
			return fmt.Errorf("%w: unknown operation", ErrKey)
		}

		holdsKey := trusted || at >= 0 && (*old)[at].isCipher()
		if !holdsKey && at != 0 && slices.ContainsFunc(*old, cipherKey.isCipher) { // at 0, the key is in use already
			return fmt.Errorf("%w: the caller has not shown that it holds a key of this member", ErrKey)
		}
		if k.keys.CompareAndSwap(old, &keys) {
			return nil
		}
	}
}
