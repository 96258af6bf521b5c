// Package packet implements the formats beneath membership's own messages: the envelope around all traffic, its
// encryption and keyring, and those of memberlist's messages that membership reads or creates.
//
// Every packet and every stream starts with a header:
//
//	magic (1 byte: encrypted or not, with TLS or not), kind (1), length of label (1), label
//
// The label is the cluster's name. memberlist only sees the payloads of traffic with the right label and key.
//
// The body of an encrypted packet is a nonce and the AES-GCM ciphertext, with the header as additional data. The body
// of an encrypted stream is a sequence of frames: length (4 bytes), nonce, ciphertext. A frame's additional data are
// the header, the direction and the frame's number, so frames cannot be dropped, reordered or reflected. On a
// [KindRequest] stream the server first sends a challenge of 16 random bytes, which is additional data too, so a
// recorded request cannot be replayed.
//
// Both directions of a stream are encrypted or not as its header says. A server that refuses a stream answers with a
// [Refusal].
package packet
