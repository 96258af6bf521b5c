package packet

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"io"
	"net"
)

// ExchangeKeys encrypts a KindSecret stream with a key from an ephemeral X25519 exchange. That defeats eavesdropping.
// It authenticates neither side, so it does not defeat a man in the middle.
func ExchangeKeys(c net.Conn, dialer bool) (net.Conn, error) {
	own, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}

	public, err := swapPublicKeys(c, own.PublicKey().Bytes(), dialer)
	if err != nil {
		return nil, err
	}

	secret, err := own.ECDH(public)
	if err != nil {
		return nil, err
	}

	key, err := hkdf.Key(sha256.New, secret, nil, "clusterparts/membership secret stream", 32)
	if err != nil {
		return nil, err
	}

	ring, err := NewKeyring([][]byte{key})
	if err != nil {
		return nil, err
	}

	return (&Envelope{Keys: ring}).SealStream(c, KindSecret, dialer, func() {}), nil
}

// swapPublicKeys lets the dialer write first, so that it works on connections without a buffer.
func swapPublicKeys(c net.Conn, own []byte, dialer bool) (_ *ecdh.PublicKey, err error) {
	theirs := make([]byte, len(own))
	if dialer {
		_, err = c.Write(own)
	}
	if err == nil {
		_, err = io.ReadFull(c, theirs)
	}
	if err == nil && !dialer {
		_, err = c.Write(own)
	}

	if err != nil {
		return nil, err
	}

	return ecdh.X25519().NewPublicKey(theirs)
}
