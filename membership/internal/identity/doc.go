// Package identity authenticates members, so that a holder of the gossip key cannot impersonate another member.
//
// Each boot generates an ed25519 key. A proof, signed with the key of the member's certificate, binds that boot key to
// the wire name (name~boot). Once an [Authenticator] has verified the proof, the small boot key is enough to verify the
// member's announcements, which memberlist needs decided at once, and its other messages. So certificates can have any
// type and size, need not fit in a packet, and can be renewed at run time.
//
// Streams between members use mutual TLS 1.3.
package identity
