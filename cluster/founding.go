package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/seedwait"
)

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

// wireFounding lets the store hear the survivors of a cluster whose CA this server has lost with its directory.
func (s *server) wireFounding() {
	s.parts.Store.SkipSurvivorWait = seedwait.HasPortZero(s.cfg.Listen) // the store sees only the bound port
	if s.credentials == nil {
		return
	}

	s.survivors = make(chan string, 1)
	s.parts.Store.IsSurvivor = func(leaf *x509.Certificate) bool {
		if !trust.ClaimsServer(leaf) {
			return false
		}

		select {
		case s.survivors <- leaf.Subject.CommonName:
		default:
		}
		return true
	}
}

// stopForSurvivor ends a node with NewCluster that another cluster calls, since the node could never join that cluster.
// A founding token can, so its server only waits.
func (s *server) stopForSurvivor() {
	select {
	case name := <-s.survivors:
		s.stopForFault(survivorError{configFault("Token", fmt.Sprintf(
			"must be one of the existing cluster, whose server %.63q calls this address, as after a lost "+
				"directory; join that cluster, or stop its servers to start a new one", name))})
	case <-s.ctx.Done():
	}
}

// survivorError is the fault of stopForSurvivor.
type survivorError struct{ error }

func (e survivorError) Unwrap() error { return e.error }

// saveCredentials leaves no CA behind for a cluster that was not founded. With a CA the node would ignore its token.
func (s *server) saveCredentials(ctx context.Context) error {
	err := s.credentials.Save(ctx)
	if _, isStopped := errors.AsType[survivorError](context.Cause(s.ctx)); isStopped && s.hasMadeAuthority {
		return removeCredentials(s.cfg.Dir)
	}
	return err
}
