package identity

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// These constants mirror membership/wire.go. A message is a type, a length-prefixed wire name, and:
//
//	attributes   revision (8 bytes), attributes; unsigned, but the signed announcement has their revision and hash
//	intent       kind (1), sequence number (8), age (4), signature; the age is not signed, because it grows
//	publication  sequence number, topic, data, signature
//	proof        the result of createProof
//	coordinate   unsigned, because any member relays it and it is only an estimate
//
// If the signer is not the member that the message is about, the signer's wire name follows the signature.
const (
	msgAttributes  = 1
	msgIntent      = 2
	msgPublication = 3
	msgProof       = 4
	msgCoordinate  = 5
	msgVerdict     = 6

	ageLen       = 4
	intentForget = 2 // the only kind of intent that another member may sign

	// maxForgetSeq bounds the sequence number of a Forget, so that its target can always refute with a higher one.
	maxForgetSeq = 1 << 62

	genAt, revAt, hashAt, metaLen = 2, 6, 14, 30 // offsets in a meta
)

func splitWireHeader(b []byte) (wire string, rest []byte, ok bool) {
	if len(b) < 2 || len(b) < 2+int(b[1]) {
		return "", nil, false
	}
	return string(b[2 : 2+int(b[1])]), b[2+int(b[1]):], true
}

// FilterMessage returns the message if it is authentic, possibly re-signed, and otherwise nil. It consumes proofs.
func (r *Authenticator) FilterMessage(b []byte) []byte {
	if r == nil {
		return b
	}

	r.mu.Lock()
	relayOneIn := 1
	if len(r.known) > 16 {
		relayOneIn = 3 // reaches nearly all members; the rest request the proof
	}
	r.mu.Unlock()

	return r.filterAndRelay(b, relayOneIn)
}

// filterAndRelay is FilterMessage, relaying a new proof with probability 1/relayOneIn, or never for 0.
func (r *Authenticator) filterAndRelay(b []byte, relayOneIn int) []byte {
	wire, rest, ok := splitWireHeader(b)
	if !ok {
		return b // the caller counts it as malformed
	}

	good := false
	switch b[0] {
	case msgProof:
		if r.acceptProof(wire, rest) && relayOneIn > 0 && rand.N(relayOneIn) == 0 {
			r.gossipProof(wire, b)
		}
	case msgAttributes:
		good = len(rest) >= 8 && r.matchesAnnouncement(wire, rest[:8], rest[8:])
	case msgPublication:
		n := len(b) - SignatureLen
		good = n > len(b)-len(rest) && r.isSignedBy(wire, b[:n], b[n:])
	case msgIntent:
		return r.filterIntent(wire, b, rest)
	case msgCoordinate, msgVerdict: // a verdict does less than memberlist's dead message, which is unsigned too
		good = true
	}

	if !good {
		return nil
	}

	return b
}

// filterIntent accepts an intent signed by the member that it is about. Any member may sign a Forget, but not for a
// live member. We re-sign a Forget, because the original signer may be gone by the time a new member receives it.
func (r *Authenticator) filterIntent(wire string, b, rest []byte) []byte {
	n := 1 + 8 + ageLen + SignatureLen
	if len(rest) < n {
		return nil
	}

	by, text, sig := string(rest[n:]), b[:len(b)-len(rest)+1+8], rest[n-SignatureLen:n]
	if by == "" || by == wire {
		if !r.isSignedBy(wire, text, sig) {
			return nil
		}
		return b
	}

	if rest[0] != intentForget || binary.BigEndian.Uint64(rest[1:]) >= maxForgetSeq || !r.isSignedBy(by, text, sig) {
		return nil
	}

	if _, alive := r.hooks.LookupBoot(wire); alive && wire != r.wire {
		// A Forget of this member passes, so that we refute it.
		return nil
	}

	b = b[:len(b)-len(rest)+1+8+ageLen]
	return append(slices.Clip(b), r.SignMessage(b)...)
}

// FilterPushPull removes the messages that are not authentic from a push/pull payload. The payload is a version, the
// sender, and messages with four-byte length prefixes.
func (r *Authenticator) FilterPushPull(state []byte) []byte {
	sender, rest, ok := splitWireHeader(state)
	if r == nil || !ok {
		return state
	}

	var all [][]byte
	for len(rest) > 0 {
		if len(rest) < 4 || uint64(len(rest)) < 4+uint64(binary.BigEndian.Uint32(rest)) {
			return state // malformed
		}
		n := 4 + binary.BigEndian.Uint32(rest)
		all, rest = append(all, rest[4:n]), rest[n:]
	}

	isProof := func(b []byte) bool { return len(b) > 0 && b[0] == msgProof }
	for _, b := range all { // proofs first: the other messages depend on them
		if isProof(b) {
			relayOneIn := 0
			if wire, _, _ := splitWireHeader(b); wire == sender {
				relayOneIn = 1 // always relay a joining member's own proof
			}
			r.filterAndRelay(b, relayOneIn)
		}
	}

	good := bytes.Clone(state[:2+len(sender)])
	for _, b := range all {
		if isProof(b) {
			continue
		}
		b = r.filterAndRelay(b, 0)
		if b != nil {
			good = appendFramed(good, b)
		}
	}

	return good
}

func appendFramed(state, b []byte) []byte {
	return append(binary.BigEndian.AppendUint32(state, uint32(len(b))), b...)
}

// AppendProofs adds the known proofs to a push/pull payload, if the peer may be new.
func (r *Authenticator) AppendProofs(state []byte, isNew bool) []byte {
	if r == nil || !isNew {
		return state
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	state = appendFramed(state, encodeProofMessage(r.wire, r.proof))
	left := maxPushPullProofBytes
	for w, b := range r.known {
		left -= len(b.proof)
		if left > 0 && w != r.wire {
			state = appendFramed(state, encodeProofMessage(w, b.proof))
		}
	}

	return state
}

func encodeProofMessage(wire string, proof []byte) []byte {
	return slices.Concat([]byte{msgProof, byte(len(wire))}, []byte(wire), proof)
}

// Proof returns our proof as a message.
func (r *Authenticator) Proof() []byte {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return encodeProofMessage(r.wire, r.proof)
}

func (r *Authenticator) gossipProof(wire string, b []byte) {
	if len(b) <= maxGossipedProof {
		r.hooks.Broadcast("proof/"+wire, bytes.Clone(b))
	}
}

// SignMessage returns the signature to append to an encoded message, or nil without TLS.
func (r *Authenticator) SignMessage(b []byte) []byte {
	wire, _, ok := splitWireHeader(b)
	if r == nil || !ok {
		return nil
	}
	if b[0] == msgIntent {
		b = b[:len(b)-ageLen]
	}

	sig := r.signWithBootKey(b)
	if wire != r.wire {
		sig = append(sig, r.wire...)
	}

	return sig
}

// StripSignature returns a publication's data without its signature.
func (r *Authenticator) StripSignature(data []byte) []byte {
	if r == nil {
		return data
	}
	return data[:len(data)-SignatureLen]
}

// matchesAnnouncement reports whether the boot's signed meta has this revision and the hash of these attributes.
func (r *Authenticator) matchesAnnouncement(wire string, rev, attributes []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	b := r.known[wire]
	if b == nil || len(b.meta) < metaLen {
		return false
	}

	var hash [sha256.Size]byte
	if len(attributes) > 0 {
		hash = sha256.Sum256(attributes)
	}

	return bytes.Equal(rev, b.meta[revAt:hashAt]) && bytes.Equal(hash[:metaLen-hashAt], b.meta[hashAt:metaLen])
}
