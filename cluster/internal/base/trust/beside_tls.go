package trust

import (
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Servers with Config.TLS have no grants, and ask nobody for the authority. They get it only as copies in the store.

// secretKeysOfTLS returns the public keys of the servers, if those have Config.TLS.
func secretKeysOfTLS(tx *raftstore.Tx) (keys []string) {
	if servers := schema.ReadServersTx(tx); schema.UseTLS(servers) {
		for _, s := range servers {
			keys = append(keys, s.SecretKey)
		}
	}
	return keys
}

// ShareTx adds the copies of a, which is the stored authority, that the writer and the servers with Config.TLS lack.
func (s StoredAuthority) ShareTx(tx *raftstore.Tx, a *Authority, writer keyring.PrivateKey) {
	if s.addCopies(a, append(secretKeysOfTLS(tx), writer.Public())) {
		s.putTx(tx)
	}
}

// Holders returns those of the servers that have a copy.
func (s StoredAuthority) Holders(servers []schema.ServerState) []schema.ServerState {
	return slices.DeleteFunc(slices.Clone(servers), func(server schema.ServerState) bool {
		return s.Copies[server.SecretKey] == nil
	})
}
