package wireguard

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"slices"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// WireGuard knows a peer only by its key, so a node that announced another's could move that one's endpoint. A node
// therefore signs its name with its key. X25519 cannot sign, but an Ed25519 key is the same scalar on an equivalent
// curve.

// announcement is a node's NodeAttributes.Tunnel, as JSON. Later versions may add members.
type announcement struct {
	Key      []byte         `json:"wireguard"` // Ed25519
	Proof    []byte         `json:"proof"`
	Port     uint16         `json:"port"`
	Endpoint netip.AddrPort `json:"endpoint,omitzero"`
	Site     string         `json:"site,omitempty"`
	Device   string         `json:"device"` // see device.instance
}

type identity struct {
	name string
	key  ed25519.PrivateKey
}

func signedText(name string) []byte { return []byte("clusterparts wireguard node " + name) }

// newIdentity mixes the name in, so that machines cloned from one disk have different keys.
func newIdentity(secret []byte, name string) identity {
	mac := hmac.New(sha256.New, secret)
	mac.Write(signedText(name))
	return identity{name, ed25519.NewKeyFromSeed(mac.Sum(nil))}
}

func (id identity) privateKey() wgtypes.Key {
	scalar := sha512.Sum512(id.key.Seed())
	scalar[0], scalar[31] = scalar[0]&248, scalar[31]&127|64
	return wgtypes.Key(scalar[:32])
}

func (id identity) announce(a announcement) string {
	a.Key, a.Proof = id.key[ed25519.SeedSize:], ed25519.Sign(id.key, signedText(id.name))
	text, _ := json.Marshal(a) // none of its types can fail
	return string(text)
}

// verifyAnnouncement also returns the node's key for WireGuard.
func verifyAnnouncement(name, text string) (a announcement, key wgtypes.Key, err error) {
	if text == "" {
		return a, key, errors.New("it lacks the addon")
	}

	if err := json.Unmarshal([]byte(text), &a); err != nil {
		return a, key, fmt.Errorf("reading its announcement: %w", err)
	}

	if len(a.Key) != ed25519.PublicKeySize || !ed25519.Verify(a.Key, signedText(name), a.Proof) {
		return a, key, errors.New("it has not proved that the key is its own")
	}

	key = toMontgomery(a.Key)
	// Anybody can sign for a point of small order. An exchange with any private key shows those.
	public, publicErr := ecdh.X25519().NewPublicKey(key[:])

	private, err := ecdh.X25519().NewPrivateKey(key[:])
	if err = errors.Join(err, publicErr); err == nil {
		_, err = private.ECDH(public)
	}

	return a, key, err
}

// toMontgomery maps a public key from Ed25519 to X25519: u = (1+y) / (1-y) modulo 2^255 - 19. Both are little-endian.
func toMontgomery(edwards []byte) (key wgtypes.Key) {
	one := big.NewInt(1)
	prime := new(big.Int).Sub(new(big.Int).Lsh(one, 255), big.NewInt(19))
	digits := slices.Clone(edwards)
	slices.Reverse(digits)
	digits[0] &= 127 // the sign of x

	y := new(big.Int).SetBytes(digits)
	if u := new(big.Int).ModInverse(new(big.Int).Sub(one, y), prime); u != nil {
		u.Mul(u, y.Add(y, one)).Mod(u, prime).FillBytes(key[:])
	}

	slices.Reverse(key[:])
	return key
}
