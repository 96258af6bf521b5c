package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strings"
)

// NodeID identifies a node for as long as its directory exists: its name, '#' and a random number. Raft votes for IDs,
// so a node with a wiped disk cannot vote twice in a term, and a node that takes over an address inherits no vote.
type NodeID string

// Name is the node's name.
func (id NodeID) Name() string {
	name, _, _ := strings.Cut(string(id), "#")
	return name
}

// NewNodeID returns a new random ID for a name.
func NewNodeID(name string) NodeID {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return NodeID(fmt.Sprintf("%s#%x", name, b))
}

// Valid reports whether id is well formed.
func (id NodeID) Valid() bool {
	name, boot, ok := strings.Cut(string(id), "#")
	return ok && CheckNodeName(name) == "" && len(boot) == 16
}

// CheckNodeName returns what is wrong with a node's name, or "".
func CheckNodeName(s string) string {
	if s == "" {
		return "is required"
	}
	if len(s) > 63 {
		return "is longer than 63 bytes"
	}

	for _, c := range []byte(s) {
		if c != '-' && c != '_' && c != '.' && (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') {
			return fmt.Sprintf("%q has something other than letters, digits, '-', '_' and '.'", s)
		}
	}

	return ""
}

// ClusterID is a random number that is chosen when a cluster is formed. Zero means no cluster.
type ClusterID [16]byte

// NewClusterID returns a new random ID.
func NewClusterID() (id ClusterID) {
	_, _ = rand.Read(id[:]) // never fails
	return id
}

func (c ClusterID) String() string { return hex.EncodeToString(c[:]) }

// IsZero reports whether c stands for no cluster.
func (c ClusterID) IsZero() bool { return c == ClusterID{} }
