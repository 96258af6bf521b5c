package cluster

import "github.com/clusterparts/clusterparts/cluster/internal/trust"

// NewFoundingTokens returns the tokens of a cluster that does not exist yet, so that its machines can start together,
// in any order and with the same Config but for Name.
//
// Give each server the token for servers as Config.Token, the servers' addresses as Config.Join, and the number of
// founders as Config.BootstrapExpect. A single founder has its own address in Join. Fewer than twice that number of
// servers may have BootstrapExpect, or two clusters could form. A server without BootstrapExpect only joins. The token
// for workers is an ordinary worker's token.
//
// Once the cluster exists, both tokens are among its credentials, are valid for ten years, and can be revoked. The
// token for servers is also the key of the cluster's first CA. The servers replace that CA within seconds once all
// founders have reached the store, or the token is revoked. Make new tokens for each cluster.
func NewFoundingTokens() (forServers, forWorkers string) {
	founding := trust.NewFoundingToken()
	return founding.Encode(), founding.JoinToken(trust.Worker).Encode()
}
